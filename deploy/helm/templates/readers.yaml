{{- if include "tallyring.isOn" (list . .Values.readers.enabled) }}
{{- $name := printf "%s-readers" .Release.Name }}
{{- $labels := dict "app" $name -}}
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec:
  selector: {app: {{ $name }}}
  ports: [{name: http, port: 7401}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $name }}}
spec:
  maxUnavailable: 25% # rounded up
  selector: {matchLabels: {app: {{ $name }}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: {{ $name }}}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $name }}}
  minReplicas: {{ int .Values.readers.min }}
  maxReplicas: {{ int .Values.readers.max }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ .Values.readers.cpuPercent }}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}}
spec:
  # No `replicas`, or every upgrade would undo the autoscaler's choice.
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata:
      labels: {app: {{ $name }}}
      {{- include "tallyring.checksum" . | nindent 6 }}
    spec:
      {{- include "tallyring.pod" . | nindent 6 }}
      topologySpreadConstraints:
        {{- include "tallyring.spread" (list "kubernetes.io/hostname" "ScheduleAnyway" $labels) | nindent 8 }}
        {{- if .Values.agents.acrossZones }}
        {{- include "tallyring.spread" (list "topology.kubernetes.io/zone" "ScheduleAnyway" $labels) | nindent 8 }}
        {{- end }}
      containers:
        - name: reader
          args: [reader, --config, /etc/tallyring/agent.toml, --listen, "0.0.0.0:7401"]
          {{- include "tallyring.container" . | nindent 10 }}
          {{- include "tallyring.server" "/readyz" | nindent 10 }}
          envFrom: [{configMapRef: {name: {{ .Release.Name }}}}]
          {{- with include "tallyring.redisUrl" . }}
          env:
            {{- nindent 12 . }}
          {{- end }}
          resources: {{ toJson .Values.readers.resources }}
          volumeMounts:
            {{- include "tallyring.mounts" . | nindent 12 }}
{{- end }}
