apiVersion: v1
kind: ConfigMap
metadata: {name: {{ .Release.Name }}}
data:
  {{- include "tallyring.settings" . | nindent 2 }}
