{{/*
A container's image and an agent's settings. Takes (list $ GROUP POD), where POD is the pod
whose settings these are, or empty for the container's own.
*/}}
{{- define "tallyring.agentSettings" -}}
{{- $root := first . }}
{{- $shards := (index . 1).shards }}
{{- $values := $root.Values }}
{{- include "tallyring.container" $root }}
{{- if or $values.settingsFromConfigMap $values.backup.secret }}
envFrom:
  {{- if $values.settingsFromConfigMap }}
  - configMapRef: {name: {{ $root.Release.Name }}}
  {{- end }}
  {{- with $values.backup.secret }}
  - secretRef: {name: {{ quote . }}}
  {{- end }}
{{- end }}
env:
  {{- with include "tallyring.env" $root | trim }}
  {{- nindent 2 . }}
  {{- end }}
  - name: POD_NAME
    {{- with last . }}
    value: {{ . }}
    {{- else }}
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
    {{- end }}
  - {name: TALLYRING_AGENT_NAME, value: $(TALLYRING_AGENT_REGION)-$(POD_NAME)}
  - {name: TALLYRING_RING_ADVERTISE, value: "{{ include "tallyring.scheme" $root }}://$(POD_NAME).$(PEER_DOMAIN):7401"}
  {{- if gt (int $values.agents.groups) 1 }}
  - {name: TALLYRING_AGENT_RUN, value: {{ join "," $shards | quote }}}
  - {name: TALLYRING_AGENT_LISTEN_BASE, value: "true"}
  {{- end }}
  {{- if $values.backup.to }}
  - {name: TALLYRING_BACKUP_TO, value: {{ quote $values.backup.to }}}
  - {name: TALLYRING_BACKUP_EVERY, value: {{ quote $values.backup.every }}}
  - {name: TALLYRING_BACKUP_KEEP, value: {{ quote $values.backup.keep }}}
  {{- if $values.backup.continuous }}
  - {name: TALLYRING_BACKUP_CONTINUOUS, value: "true"}
  {{- end }}
  {{- if $values.backup.archive }}
  - {name: TALLYRING_ARCHIVE_ENABLED, value: "true"}
  {{- end }}
  {{- with $values.backup.restore }}
  - {name: TALLYRING_BACKUP_RESTORE, value: {{ quote . }}}
  {{- end }}
  {{- end }}
{{- end }}

{{/* A container with an agent's identity and volume. Takes (list $ GROUP). */}}
{{- define "tallyring.agent" -}}
{{- $root := first . }}
{{- $shards := (last .).shards }}
{{- $values := $root.Values }}
{{- include "tallyring.agentSettings" (append . "") }}
{{- $memory := mul (len $shards) $values.agents.memoryMiBPerShard }}
resources:
  requests: {cpu: {{ mul (len $shards) $values.agents.milliCpuPerShard }}m, memory: {{ $memory }}Mi}
  limits: {memory: {{ mul 2 $memory }}Mi}
volumeMounts:
  - {name: data, mountPath: /var/lib/tallyring}
  {{- include "tallyring.mounts" $root | nindent 2 }}
{{- end }}
