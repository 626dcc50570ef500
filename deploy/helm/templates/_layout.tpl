{{/* Which pods exist, which shards they run, and how they are reached. */}}

{{/*
Not empty if `auto` means true: at an installation, and afterwards if the ConfigMap records that.
`helm template` reports every release as an installation, but there `lookup` returns an empty map.
*/}}
{{- define "tallyring.auto" -}}
{{- if .Release.IsInstall }}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}true{{ end }}
{{- else }}
{{- lookup "v1" "ConfigMap" .Release.Namespace .Release.Name | dig "metadata" "annotations" "tallyring/auto" "" }}
{{- end }}
{{- end }}

{{/* Not empty if a value of true, false or `auto` is on. Takes (list $ VALUE). */}}
{{- define "tallyring.isOn" -}}
{{- $value := index . 1 }}
{{- if eq (toString $value) "auto" }}{{ include "tallyring.auto" (first .) }}{{ else if $value }}true{{ end }}
{{- end }}

{{- define "tallyring.scheme" -}}
{{ if .Values.tls.secret }}https{{ else }}http{{ end }}
{{- end }}

{{- define "tallyring.clusterDomain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{/*
The groups, as YAML. Group G runs the shards whose number modulo the group count is G, so a split
leaves every new shard on the volume of its parent. A single group has no suffix and no group label,
because the names and selectors of deploy/kubernetes are immutable.
*/}}
{{- define "tallyring.groups" -}}
{{- $count := int .Values.agents.groups }}
{{- range $number := until $count }}
- shards: {{ untilStep $number (int $.Values.shards) $count | toJson }}
  storage: {{ and (eq $number 0) $.Values.agents.shard0Storage | default $.Values.agents.storage }}
  {{- if eq $count 1 }}
  name: {{ $.Release.Name }}
  labels: {app: {{ $.Release.Name }}}
  {{- else }}
  name: {{ $.Release.Name }}-g{{ $number }}
  labels: {app: {{ $.Release.Name }}, group: {{ $number }}-of-{{ $count }}}
  {{- end }}
{{- end }}
{{- end }}

{{/* The comma-separated URLs of all agent pods in a domain. Takes (list $ DOMAIN). */}}
{{- define "tallyring.urls" -}}
{{- $root := first . }}
{{- $domain := last . }}
{{- $urls := list }}
{{- range $group := include "tallyring.groups" $root | fromYamlArray }}
{{- range $replica := until (int $root.Values.agents.replicas) }}
{{- $urls = printf "%s://%s-%d.%s:7401" (include "tallyring.scheme" $root) $group.name $replica $domain | append $urls }}
{{- end }}
{{- end }}
{{- join "," $urls }}
{{- end }}
