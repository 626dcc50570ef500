{{- /* A copy of the pods' settings, which also records the choice for `auto`. */ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  {{- with include "tallyring.auto" . }}
  annotations:
    tallyring/auto: {{ quote . }}
  {{- end }}
data:
  {{- include "tallyring.settings" . | nindent 2 }}
