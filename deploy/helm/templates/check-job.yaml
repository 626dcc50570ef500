{{- /*
Runs `tallyring check` with the new image, settings and Secrets before an upgrade stops any pod. It
needs a cluster, because tools that apply the output of `helm template` would keep it as a plain Job.
*/}}
{{- if and .Release.IsUpgrade (lookup "v1" "ConfigMap" .Release.Namespace .Release.Name) }}
{{- $group := include "tallyring.groups" . | fromYamlArray | first }}
{{- /* The ConfigMap still has the old settings. */}}
{{- $root := dict "Release" .Release "Values" (omit .Values "settingsFromConfigMap") }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-check
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      # A service mesh's proxy would keep the Job from finishing.
      labels: {sidecar.istio.io/inject: "false"}
      annotations: {linkerd.io/inject: disabled}
    spec:
      restartPolicy: Never
      {{- include "tallyring.pod" . | nindent 6 }}
      {{- with .Values.backup.serviceAccount }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: check
          args: [check, --config, /etc/tallyring/agent.toml]
          {{- include "tallyring.agentSettings" (list $root $group (printf "%s-0" $group.name)) | nindent 10 }}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 256Mi}
          volumeMounts:
            {{- include "tallyring.mounts" . | nindent 12 }}
{{- end }}
