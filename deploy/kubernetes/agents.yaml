# Generated from deploy/helm by `make kubernetes`. Do not edit.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: tallyring}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {"app":"tallyring"}}
---
# For clients: routes only to agents that accept writes.
apiVersion: v1
kind: Service
metadata: {name: tallyring}
spec:
  selector: {app: tallyring}
  ports: [{name: http, port: 7401}]
---
# For peers: includes agents that are not ready, so that a new agent can catch up.
apiVersion: v1
kind: Service
metadata: {name: tallyring-peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: tallyring}
  ports: [{name: http, port: 7401}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tallyring
  labels: {"app":"tallyring"}
  annotations: {tallyring/shards: "1", tallyring/storage: 20Gi}
spec:
  serviceName: tallyring-peers
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {"app":"tallyring"}}
  template:
    metadata:
      labels: {"app":"tallyring"}
    spec:
      enableServiceLinks: false # otherwise a service named `tallyring-redis` would set TALLYRING_REDIS_PORT
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: secrets
          secret: {secretName: "tallyring", defaultMode: 0440}
        - name: tmp
          emptyDir: {}
        - name: tls
          secret: {secretName: "tallyring-tls", defaultMode: 0440}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {"app":"tallyring"}}
      containers:
        - name: agent
          image: "tallyring"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          envFrom:
            - configMapRef: {name: tallyring}
          env:
            - name: REDIS_PASSWORD
              valueFrom: {secretKeyRef: {name: "tallyring", key: redis.password}}
            - {name: TALLYRING_REDIS_URL, value: "redis://:$(REDIS_PASSWORD)@tallyring-valkey:6379/0"}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: TALLYRING_AGENT_NAME, value: $(TALLYRING_AGENT_REGION)-$(POD_NAME)}
            - {name: TALLYRING_RING_ADVERTISE, value: "https://$(POD_NAME).$(PEER_DOMAIN):7401"}
          resources:
            requests: {cpu: 1000m, memory: 1024Mi}
            limits: {memory: 2048Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tallyring}
            - {name: secrets, mountPath: /run/tallyring, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: tls, mountPath: /run/tallyring-tls, readOnly: true}
          ports: [{name: http, containerPort: 7401}]
          # Checks only the process: a restart does not help with bootstrap, disk or Redis problems. Nor does
          # it help on a slow node, so only five minutes without any response count.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 30
            periodSeconds: 30
            failureThreshold: 10
          readinessProbe:
            httpGet: {path: "/readyz?shard=all", port: http}
            timeoutSeconds: 10
            periodSeconds: 5
          lifecycle:
            preStop: {exec: {command: [sleep, "10"]}} # let load balancers drain
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce] # dedicated volume: SQLite locking does not work on most network file systems
        resources: {requests: {storage: 20Gi}}
