{{- /*
A copy of the pods' settings, which also records the choice for `auto`. Pods of charts before 0.10
read their settings from here, so the upgrade that replaces those pods leaves the data as it is.
*/}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace .Release.Name }}
{{- $isCopy := dig "metadata" "annotations" "tallyring/copy" "" $installed -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  annotations:
    tallyring/copy: "true"
    {{- with include "tallyring.auto" . }}
    tallyring/auto: {{ quote . }}
    {{- end }}
data:
  {{- if and $installed (not $isCopy) (not .Values.settingsFromConfigMap) }}
  {{- toYaml $installed.data | nindent 2 }}
  {{- else }}
  {{- include "tallyring.settings" . | nindent 2 }}
  {{- end }}
