# Generated from deploy/helm by `make kubernetes`. Do not edit.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: tallyring-readers}
spec:
  maxUnavailable: 25% # rounded up
  selector: {matchLabels: {app: tallyring-readers}}
---
apiVersion: v1
kind: Service
metadata: {name: tallyring-readers}
spec:
  selector: {app: tallyring-readers}
  ports: [{name: http, port: 7401}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: tallyring-readers, labels: {app: tallyring-readers}}
spec:
  # No `replicas`, or every upgrade would undo the autoscaler's choice.
  selector: {matchLabels: {app: tallyring-readers}}
  template:
    metadata:
      labels: {app: tallyring-readers}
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
          labelSelector: {matchLabels: {"app":"tallyring-readers"}}
      containers:
        - name: reader
          args: [reader, --config, /etc/tallyring/agent.toml, --listen, "0.0.0.0:7401"]
          image: "tallyring"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          ports: [{name: http, containerPort: 7401}]
          # Checks only the process: a restart does not help with bootstrap, disk or Redis problems. Nor does
          # it help on a slow node, so only five minutes without any response count.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 30
            periodSeconds: 30
            failureThreshold: 10
          readinessProbe:
            httpGet: {path: "/readyz", port: http}
            timeoutSeconds: 10
            periodSeconds: 5
          lifecycle:
            preStop: {exec: {command: [sleep, "10"]}} # let load balancers drain
          envFrom: [{configMapRef: {name: tallyring}}]
          env:
            - name: REDIS_PASSWORD
              valueFrom: {secretKeyRef: {name: "tallyring", key: redis.password}}
            - {name: TALLYRING_REDIS_URL, value: "redis://:$(REDIS_PASSWORD)@tallyring-valkey:6379/0"}
          resources: {"requests":{"cpu":"1","memory":"512Mi"}}
          volumeMounts:
            - {name: secrets, mountPath: /run/tallyring, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: tls, mountPath: /run/tallyring-tls, readOnly: true}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: tallyring-readers}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: tallyring-readers}
  minReplicas: 2
  maxReplicas: 8
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 60}
