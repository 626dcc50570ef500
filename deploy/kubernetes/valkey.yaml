# Generated from deploy/helm by `make kubernetes`. Do not edit.
# The region's rank store. Agents rebuild it, so it needs no volume.
apiVersion: v1
kind: Service
metadata: {name: tallyring-valkey}
spec:
  selector: {app: tallyring-valkey}
  ports: [{port: 6379}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: tallyring-valkey}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app: tallyring-valkey}}
  template:
    metadata:
      labels: {app: tallyring-valkey}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: valkey
          image: "valkey/valkey:8.1"
          command: [valkey-server, --save, "", --dir, /tmp, --requirepass, $(REDIS_PASSWORD)]
          env:
            - name: REDIS_PASSWORD
              valueFrom: {secretKeyRef: {name: "tallyring", key: redis.password}}
          ports: [{containerPort: 6379}]
          readinessProbe: {tcpSocket: {port: 6379}}
          resources: {"requests":{"cpu":"500m","memory":"1Gi"}}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
