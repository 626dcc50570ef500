{{- /* Rejects what values.schema.json cannot express. Renders nothing. */}}
{{- $name := .Release.Name }}
{{- $shards := int .Values.shards }}
{{- $count := int .Values.agents.groups }}
{{- $groups := include "tallyring.groups" . | fromYamlArray }}

{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" $name) }}
{{- fail "release name: use at most 40 characters from a-z 0-9 -, starting with a letter" }}
{{- end }}
{{- $agent := printf "%s-%s-0" .Values.region (last $groups).name }}
{{- if gt (len $agent) 64 }}
{{- fail (printf "region: the agent name %s is longer than 64 characters" $agent) }}
{{- end }}
{{- if and .Values.regions (not (hasKey .Values.regions .Values.region)) }}
{{- fail (printf "regions: must include this region, %s" .Values.region) }}
{{- end }}
{{- if gt $count $shards }}
{{- fail (printf "agents.groups: must be at most shards (%d), got %d" $shards $count) }}
{{- end }}
{{- if and .Values.split (eq $shards 1) }}
{{- fail "split: requires at least 2 shards" }}
{{- end }}
{{- if and .Values.receivers (eq (int .Values.shards) 1) }}
{{- fail "receivers: must be 0 with one shard, which receives its own writes" }}
{{- end }}
{{- if gt (int .Values.readers.min) (int .Values.readers.max) }}
{{- fail (printf "readers.min: must be at most readers.max (%d)" (int .Values.readers.max)) }}
{{- end }}
{{- if and .Values.tls.mutual (not .Values.tls.secret) }}
{{- fail "tls.mutual: requires tls.secret" }}
{{- end }}
{{- if not (or .Values.tls.secret .Values.tls.allowPlaintext) }}
{{- fail "tls.secret: required, or scores and tokens would travel unencrypted; to accept that, set tls.allowPlaintext=true. See \"TLS\" in docs/operations/kubernetes.md" }}
{{- end }}
{{- if not .Values.tls.allowPlaintext }}
{{- range $seed := .Values.seeds }}
{{- if hasPrefix "http:" $seed }}
{{- fail (printf "seeds: %s must be an https:// URL, unless tls.allowPlaintext is set" $seed) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $field := list "continuous" "archive" "restore" }}
{{- if and (get $.Values.backup $field) (not $.Values.backup.to) }}
{{- fail (printf "backup.%s: requires backup.to" $field) }}
{{- end }}
{{- end }}
{{- $seconds := dict }}
{{- range $field, $text := pick .Values.backup "every" "keep" }}
{{- $unit := regexFind "[smhd]" $text }}
{{- $_ := get (dict "s" 1 "m" 60 "h" 3600 "d" 86400) $unit | mul (trimSuffix $unit $text) | set $seconds $field }}
{{- end }}
{{- if lt $seconds.keep $seconds.every }}
{{- fail (printf "backup.keep: must be at least backup.every (%s)" .Values.backup.every) }}
{{- end }}
{{- $managed := "^(PEER_DOMAIN|TALLYRING_(AGENT_(REGION|NAME|LISTEN|LISTEN_BASE|DATA_DIR|RUN)|RING_(NAME|ADVERTISE|SEEDS|SHARDS|MACHINES)|REDIS_URL|TLS_(CERT_FILE|KEY_FILE|MUTUAL|ALLOW_PLAINTEXT)|ARCHIVE_ENABLED|BACKUP_(TO|CONTINUOUS|EVERY|KEEP|RESTORE)))$" }}
{{- range $variable, $_ := .Values.settings }}
{{- if or (regexMatch $managed $variable) (and $.Values.tls.secret (eq $variable "TALLYRING_TLS_CA_FILE")) }}
{{- fail (printf "settings.%s: the chart sets this variable from its other values" $variable) }}
{{- end }}
{{- end }}

{{- /* The rest needs a cluster: `lookup` finds nothing under `helm template`. */}}
{{- range $claim := (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $labels := $claim.metadata.labels | default dict }}
{{- $installed := get $labels "group" | default "0-of-1" | splitList "-" | last | int }}
{{- if and (eq (get $labels "app") $name) (ne $installed $count) }}
{{- fail (printf "agents.groups: must stay %d, or the pods would not find the data in volume %s" $installed $claim.metadata.name) }}
{{- end }}
{{- end }}
{{- range $group := $groups }}
{{- $running := lookup "apps/v1" "StatefulSet" $.Release.Namespace $group.name }}
{{- $installed := dig "metadata" "annotations" "tallyring/shards" $shards $running | int }}
{{- $storage := dig "metadata" "annotations" "tallyring/storage" $group.storage $running }}
{{- if ne $installed $shards }}
{{- fail (printf "shards: must stay %d while StatefulSet %s exists; see \"Add shards\" in docs/operations/kubernetes.md" $installed $group.name) }}
{{- end }}
{{- if ne $storage $group.storage }}
{{- fail (printf "agents.storage or agents.shard0Storage: must stay %s while StatefulSet %s exists; see \"Grow the volumes\" in docs/operations/kubernetes.md" $storage $group.name) }}
{{- end }}
{{- /*
A rollout stops the last pod even if the others are down. Without a ready pod, nothing can be lost.
Pods that a lower count drops do not matter: they are unready once they have left the ring.
*/}}
{{- $ready := dig "status" "readyReplicas" 0 $running | int }}
{{- $replicas := dig "spec" "replicas" 0 $running | int }}
{{- if and (gt $ready 0) (lt $ready $replicas) (not $.Values.repair) }}
{{- range $number := min $replicas $.Values.agents.replicas | int | until }}
{{- $pod := printf "%s-%d" $group.name $number }}
{{- $isReady := false }}
{{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if not $isReady }}
{{- fail (printf "pod %s is not ready, so an upgrade could stop its last replica; wait for it, or add --set repair=true if this upgrade repairs it" $pod) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
