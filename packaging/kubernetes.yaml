# Three nodes of Quorate. docs/operate/kubernetes.md tells how to use this file.
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
data:
  # Set it to "false" once the cluster is formed.
  bootstrap: "true"
---
# The names of the nodes.
apiVersion: v1
kind: Service
metadata:
  name: quorate-nodes
spec:
  clusterIP: None
  # A node is ready once it reaches a majority, so the nodes have to find each other before.
  publishNotReadyAddresses: true
  selector: { app: quorate }
  ports:
    - { name: nodes, port: 7201 }
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  selector: { app: quorate }
  ports:
    - { name: redis, port: 6379, targetPort: clients }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: quorate }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate-nodes
  replicas: 3
  # The first pod alone is never ready. Updates still take one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: { app: quorate }
  template:
    metadata:
      labels: { app: quorate }
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext: { runAsNonRoot: true, runAsUser: 700, runAsGroup: 700, fsGroup: 700 }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: quorate }
      containers:
        - name: quorate
          image: quorate
          imagePullPolicy: IfNotPresent
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: BOOTSTRAP, valueFrom: { configMapKeyRef: { name: quorate, key: bootstrap } } }
            - { name: TOKEN, valueFrom: { secretKeyRef: { name: quorate, key: token } } }
          command:
            - sh
            - -ec
            - |
              node=$((${POD##*-} + 1))
              domain=quorate-nodes.$NAMESPACE.svc
              cat >/run/quorate/node.toml <<END
              cluster_id = "quorate"
              node = $node
              dir = "/var/lib/quorate/data"
              bootstrap = $BOOTSTRAP
              listen_peer = "0.0.0.0:7201"
              listen_resp = "0.0.0.0:7001"
              listen_debug = "0.0.0.0:7101"
              debug_token = "$TOKEN"
              nodes = [
                { node = 1, peer = "quorate-0.$domain:7201", resp = "quorate-0.$domain:7001" },
                { node = 2, peer = "quorate-1.$domain:7201", resp = "quorate-1.$domain:7001" },
                { node = 3, peer = "quorate-2.$domain:7201", resp = "quorate-2.$domain:7001" },
              ]
              [tls]
              ca = "/etc/quorate/certs/ca.crt"
              certificate = "/etc/quorate/certs/n$node.crt"
              key = "/etc/quorate/certs/n$node.key"
              nodes = "require"
              END
              exec quorate node --config /run/quorate/node.toml
          ports:
            - { name: clients, containerPort: 7001 }
            - { name: debug, containerPort: 7101 }
            - { name: nodes, containerPort: 7201 }
          readinessProbe:
            httpGet: { path: /readyz, port: debug }
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: { path: /healthz, port: debug }
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: certs, mountPath: /etc/quorate/certs, readOnly: true }
            - { name: run, mountPath: /run/quorate }
      volumes:
        - { name: certs, secret: { secretName: quorate, defaultMode: 288 } }
        - { name: run, emptyDir: {} }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
