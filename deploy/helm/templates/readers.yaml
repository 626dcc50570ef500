{{- /* Receivers are readers that clients send their writes to. Their number is fixed. */ -}}
{{- $roles := list }}
{{- if include "tallyring.isOn" (list . .Values.readers.enabled) }}{{ $roles = list "readers" }}{{ end }}
{{- if .Values.receivers }}{{ $roles = append $roles "receivers" }}{{ end }}
{{- range $role := $roles }}
{{- with $ }}
{{- $name := printf "%s-%s" .Release.Name $role }}
{{- $labels := dict "app" $name }}
---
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
{{- if eq $role "readers" }}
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
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}, labels: {app: {{ $name }}}}
spec:
  {{- if eq $role "readers" }}
  # No `replicas`, or every upgrade would undo the autoscaler's choice.
  {{- else }}
  replicas: {{ int .Values.receivers }}
  {{- end }}
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata:
      labels: {app: {{ $name }}}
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
          {{- /* Receivers need no Redis to accept writes. */}}
          {{- include "tallyring.server" (eq $role "readers" | ternary "/readyz" "/readyz?for=writes") | nindent 10 }}
          {{- if .Values.settingsFromConfigMap }}
          envFrom: [{configMapRef: {name: {{ .Release.Name }}}}]
          {{- end }}
          {{- with include "tallyring.env" . | trim }}
          env:
            {{- nindent 12 . }}
          {{- end }}
          resources: {{ toJson .Values.readers.resources }}
          volumeMounts:
            {{- include "tallyring.mounts" . | nindent 12 }}
{{- end }}
{{- end }}
