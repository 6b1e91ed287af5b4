{{- $name := .Release.Name }}
{{- $secret := include "quorate.secret" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # After a stop of all pods, the first alone would never be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" . | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int .Values.stopSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 700
        runAsGroup: 700
        fsGroup: 700
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      # A second spread constraint would be ignored on machines without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "quorate.labels" . | nindent 20 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "quorate.labels" . | nindent 14 }}
      containers:
        - name: quorate
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [quorate, pod, run, --engine, {{ .Values.engine }}]
          lifecycle:
            # A rollout deletes a pod even while another is down, and ignores the disruption budget.
            preStop:
              exec:
                command: [quorate, pod, stop]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: POD_IPS, valueFrom: { fieldRef: { fieldPath: status.podIPs } } }
            - { name: TMPDIR, value: /var/tmp }
            {{- if .Values.zones }}
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            {{- end }}
            - { name: QUORATE_CA, value: /etc/quorate/certs/ca.crt }
            - name: QUORATE_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ $secret | quote }}, key: password } }
            - name: QUORATE_METRICS_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ $secret | quote }}, key: metrics-password, optional: true } }
            - name: QUORATE_APP_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ $secret | quote }}, key: app-password, optional: true } }
            {{- if .Values.archive.place }}
            {{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
            - name: {{ . }}
              valueFrom: { secretKeyRef: { name: {{ required "archive.existingSecret is needed" $.Values.archive.existingSecret | quote }}, key: {{ . }} } }
            {{- end }}
            {{- end }}
            {{- if .Values.allowPlaintext }}
            - { name: QUORATE_ALLOW_PLAINTEXT, value: "1" }
            {{- end }}
            - name: QUORATE_SETTINGS
              value: {{ include "quorate.settings" . | quote }}
          ports:
            - { name: clients, containerPort: 7001 }
            - { name: nodes, containerPort: 7201 }
          readinessProbe:
            httpGet: { path: /readyz, port: clients, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: tmp, mountPath: /var/tmp }
            - { name: certs, mountPath: /etc/quorate/certs, readOnly: true }
            {{- if and .Values.archive.place .Values.archive.encrypted }}
            - { name: archive, mountPath: /etc/quorate/archive, readOnly: true }
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- if and .Values.archive.place .Values.archive.encrypted }}
        - name: archive
          secret:
            secretName: {{ .Values.archive.existingSecret | quote }}
            defaultMode: 288
            items:
              - { key: encryption-key, path: key }
        {{- end }}
        - name: certs
          secret:
            secretName: {{ $secret }}
            defaultMode: 288
            items:
              - { key: ca.crt, path: ca.crt }
              - { key: ca.key, path: ca.key }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
