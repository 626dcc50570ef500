{{/* What the pods of agents and readers have in common. */}}

{{- define "tallyring.pod" -}}
enableServiceLinks: false # otherwise a service named `tallyring-redis` would set TALLYRING_REDIS_PORT
terminationGracePeriodSeconds: 60
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.pod }}
{{ toYaml . }}
{{- end }}
volumes:
  - name: secrets
    secret: {secretName: {{ quote .Values.secret }}, defaultMode: 0440}
  - name: tmp
    emptyDir: {}
  {{- with .Values.tls.secret }}
  - name: tls
    secret: {secretName: {{ quote . }}, defaultMode: 0440}
  {{- end }}
{{- end }}

{{- define "tallyring.container" -}}
image: {{ quote .Values.image }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "tallyring.mounts" -}}
- {name: secrets, mountPath: /run/tallyring, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tls.secret }}
- {name: tls, mountPath: /run/tallyring-tls, readOnly: true}
{{- end }}
{{- end }}

{{/* Takes the readiness path. Both routes accept plain HTTP even with TLS. */}}
{{- define "tallyring.server" -}}
ports: [{name: http, containerPort: 7401}]
# Checks only the process: a restart does not help with bootstrap, disk or Redis problems. Nor does
# it help on a slow node, so only five minutes without any response count.
livenessProbe:
  httpGet: {path: /healthz, port: http}
  timeoutSeconds: 30
  periodSeconds: 30
  failureThreshold: 10
readinessProbe:
  httpGet: {path: {{ quote . }}, port: http}
  timeoutSeconds: 10
  periodSeconds: 5
lifecycle:
  preStop: {exec: {command: [sleep, "10"]}} # let load balancers drain
{{- end }}

{{/* One topology spread constraint. Takes (list TOPOLOGY_KEY WHEN_UNSATISFIABLE LABELS). */}}
{{- define "tallyring.spread" -}}
- maxSkew: 1
  topologyKey: {{ index . 0 }}
  whenUnsatisfiable: {{ index . 1 }}
  labelSelector: {matchLabels: {{ index . 2 | toJson }}}
{{- end }}
