# Three nodes of Quorate. docs/operate/kubernetes.md tells how to use this file. kubernetes/manifest.sh makes it from the chart.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: "quorate"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
---
# A pod reads the zone of its machine.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: "default-quorate-zones"
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: "default-quorate-zones"
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "default-quorate-zones" }
subjects:
  - { kind: ServiceAccount, name: "quorate", namespace: "default" }
---
# A pod reads how many pods there should be, and which others are stopping.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: ["quorate"], verbs: [get] }
  - { apiGroups: [""], resources: [pods], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: "quorate" }
subjects:
  - { kind: ServiceAccount, name: "quorate" }
---
# The names of the nodes.
apiVersion: v1
kind: Service
metadata:
  name: quorate-nodes
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
spec:
  clusterIP: None
  # A node is ready once it reaches a majority, so the nodes have to find each other before.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
  ports:
    - { name: clients, port: 7001 }
    - { name: nodes, port: 7201 }
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
spec:
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
  ports:
    - { name: redis, port: 6379, targetPort: clients }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
spec:
  serviceName: quorate-nodes
  replicas: 3
  # After a stop of all pods, the first alone would never be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: "quorate"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/instance: "quorate"
    spec:
      serviceAccountName: quorate
      enableServiceLinks: false
      terminationGracePeriodSeconds: 86400
      securityContext:
        runAsNonRoot: true
        runAsUser: 700
        runAsGroup: 700
        fsGroup: 700
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # A second spread constraint would be ignored on machines without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: quorate
                    app.kubernetes.io/instance: "quorate"
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: "quorate"
      containers:
        - name: quorate
          image: "quorate:0.1.3"
          imagePullPolicy: IfNotPresent
          command: [quorate, pod, run, --engine, paxos]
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
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            - { name: QUORATE_CA, value: /etc/quorate/certs/ca.crt }
            - name: QUORATE_PASSWORD
              valueFrom: { secretKeyRef: { name: "quorate", key: password } }
            - name: QUORATE_METRICS_PASSWORD
              valueFrom: { secretKeyRef: { name: "quorate", key: metrics-password, optional: true } }
            - name: QUORATE_APP_PASSWORD
              valueFrom: { secretKeyRef: { name: "quorate", key: app-password, optional: true } }
            - name: QUORATE_SETTINGS
              value: ""
          ports:
            - { name: clients, containerPort: 7001 }
            - { name: nodes, containerPort: 7201 }
          readinessProbe:
            httpGet: { path: /readyz, port: clients, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 250m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: tmp, mountPath: /var/tmp }
            - { name: certs, mountPath: /etc/quorate/certs, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: certs
          secret:
            secretName: quorate
            defaultMode: 288
            items:
              - { key: ca.crt, path: ca.crt }
              - { key: ca.key, path: ca.key }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
