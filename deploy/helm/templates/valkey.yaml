{{- if not .Values.redis.external }}
{{- $name := printf "%s-valkey" .Release.Name -}}
# The region's rank store. Agents rebuild it, so it needs no volume.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec:
  selector: {app: {{ $name }}}
  ports: [{port: 6379}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 999, seccompProfile: {type: RuntimeDefault}}
      {{- with .Values.pod }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      containers:
        - name: valkey
          image: {{ quote .Values.redis.image }}
          command: [valkey-server, --save, "", --dir, /tmp
            {{- with .Values.redis.maxmemory }}, --maxmemory, {{ . }}, --maxmemory-policy, noeviction{{ end }}
            {{- if .Values.redis.password }}, --requirepass, $(REDIS_PASSWORD){{ end }}]
          {{- if .Values.redis.password }}
          env:
            {{- include "tallyring.redisPassword" . | nindent 12 }}
          {{- end }}
          ports: [{containerPort: 6379}]
          readinessProbe: {tcpSocket: {port: 6379}}
          resources: {{ toJson .Values.redis.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
{{- end }}
