{{- $name := .Release.Name }}
{{- $agents := .Values.agents -}}
# For clients: routes only to agents that accept writes.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec:
  selector: {app: {{ $name }}}
  ports: [{name: http, port: 7401}]
---
# For peers: includes agents that are not ready, so that a new agent can catch up.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}-peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports: [{name: http, port: 7401}]
{{- range $group := include "tallyring.groups" . | fromYamlArray }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $group.name }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ toJson $group.labels }}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $group.name }}
  labels: {{ toJson $group.labels }}
  annotations: {tallyring/shards: {{ quote $.Values.shards }}, tallyring/storage: {{ $group.storage }}}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ $agents.replicas }}
  podManagementPolicy: Parallel
  selector: {matchLabels: {{ toJson $group.labels }}}
  template:
    metadata:
      labels: {{ toJson $group.labels }}
    spec:
      {{- include "tallyring.pod" $ | nindent 6 }}
      {{- with $.Values.backup.serviceAccount }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      topologySpreadConstraints:
        {{- include "tallyring.spread" (list "kubernetes.io/hostname" "ScheduleAnyway" $group.labels) | nindent 8 }}
        {{- if $agents.acrossZones }}
        {{- include "tallyring.spread" (list "topology.kubernetes.io/zone" "DoNotSchedule" $group.labels) | nindent 8 }}
        {{- end }}
      {{- if $.Values.split }}
      initContainers:
        - name: split
          args: [ring, split, --config, /etc/tallyring/agent.toml, --to, {{ quote $.Values.shards }}]
          {{- include "tallyring.agent" (list $ $group) | nindent 10 }}
      {{- end }}
      containers:
        - name: agent
          {{- include "tallyring.agent" (list $ $group) | nindent 10 }}
          {{- include "tallyring.server" "/readyz?shard=all" | nindent 10 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce] # dedicated volume: SQLite locking does not work on most network file systems
        resources: {requests: {storage: {{ $group.storage }}}}
        {{- with $agents.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- end }}
