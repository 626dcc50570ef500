{{/* The environment that agents and readers share, as YAML. It overrides deploy/agent.toml. */}}
{{- define "tallyring.settings" -}}
{{- $local := include "tallyring.clusterDomain" . }}
{{- $domains := .Values.regions | default (dict .Values.region $local) }}
{{- $seeds := list }}
{{- range $domain := $domains }}
{{- $seeds = include "tallyring.urls" (list $ $domain) | append $seeds }}
{{- end -}}
TALLYRING_AGENT_REGION: {{ quote .Values.region }}
TALLYRING_RING_NAME: {{ quote .Values.ring }}
{{- if not (or .Values.redis.external .Values.redis.password) }}
TALLYRING_REDIS_URL: redis://{{ .Release.Name }}-valkey:6379/0
{{- end }}
PEER_DOMAIN: {{ get $domains .Values.region | quote }}
TALLYRING_RING_SEEDS: {{ concat $seeds (.Values.seeds | default list) | join "," | quote }}
{{- $sharded := gt (int .Values.shards) 1 }}
{{- if $sharded }}
TALLYRING_RING_SHARDS: {{ quote .Values.shards }}
{{- end }}
{{- if or $sharded (include "tallyring.isOn" (list . .Values.readers.enabled)) }}
TALLYRING_RING_MACHINES: {{ include "tallyring.urls" (list . $local) | quote }}
{{- end }}
{{- if and (include "tallyring.isOn" (list . .Values.redis.details)) (not (hasKey (.Values.settings | default dict) "TALLYRING_REDIS_DETAILS")) }}
TALLYRING_REDIS_DETAILS: "true"
{{- end }}
{{- if not (hasKey (.Values.settings | default dict) "TALLYRING_AGENT_REJOIN") }}
TALLYRING_AGENT_REJOIN: "true"
{{- end }}
{{- if .Values.tls.secret }}
TALLYRING_TLS_CERT_FILE: /run/tallyring-tls/tls.crt
TALLYRING_TLS_KEY_FILE: /run/tallyring-tls/tls.key
TALLYRING_TLS_CA_FILE: /run/tallyring-tls/ca.crt
TALLYRING_TLS_MUTUAL: {{ .Values.tls.mutual | default false | quote }}
{{- end }}
{{- if .Values.tls.allowPlaintext }}
TALLYRING_TLS_ALLOW_PLAINTEXT: "true"
{{- end }}
{{- range $name, $value := .Values.settings }}
{{- /* toJson, because a template prints 50000000 as 5e+07. */}}
{{ $name }}: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
{{- end }}
{{- end }}

{{/*
Those settings as entries of `env`. In the pod's own spec, they stay as they are when it restarts
during an upgrade. Kubernetes reads `$$` there as `$`.
*/}}
{{- define "tallyring.env" -}}
{{- if not .Values.settingsFromConfigMap }}
{{- range $name, $value := include "tallyring.settings" . | fromYaml }}
- {name: {{ $name }}, value: {{ replace "$" "$$" $value | quote }}}
{{- end }}
{{- end }}
{{- with include "tallyring.redisUrl" . }}
{{ . }}
{{- end }}
{{- end }}

{{/* Entries of `env` that come from the Secret. */}}
{{- define "tallyring.redisPassword" -}}
- name: REDIS_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: redis.password}}
{{- end }}

{{- define "tallyring.redisUrl" -}}
{{- if .Values.redis.external -}}
- name: TALLYRING_REDIS_URL
  valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: redis.url}}
{{- else if .Values.redis.password -}}
{{ include "tallyring.redisPassword" . }}
- {name: TALLYRING_REDIS_URL, value: "redis://:$(REDIS_PASSWORD)@{{ .Release.Name }}-valkey:6379/0"}
{{- end }}
{{- end }}
