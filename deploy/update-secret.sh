#!/bin/sh
# Usage: update-secret.sh SECRET FILE...
# Stores these files in a Kubernetes Secret, and leaves its other keys as they are. It then waits until
# every running pod that mounts the Secret has them. It uses kubectl's current context and namespace.
set -eu
[ $# -ge 2 ] || { sed -n '2,4s/^# //p' "$0" >&2 && exit 2; }
WAIT_S=180
secret=$1 && shift

for file; do
  patch=$(kubectl create secret generic "$secret" --from-file="$file" --dry-run=client -o yaml)
  printf '%s\n' "$patch" | kubectl patch secret "$secret" --patch-file /dev/stdin
done

# Print a line with a pod and the Secret's folder in it, for each pod that is not being deleted.
mounts() {
  kubectl get pod --field-selector status.phase=Running -o go-template='
    {{- range $pod := .items }}{{ if not .metadata.deletionTimestamp }}
    {{- range $volume := .spec.volumes }}{{ with .secret }}{{ if eq .secretName "'"$secret"'" }}
    {{- range (index $pod.spec.containers 0).volumeMounts }}{{ if eq .name $volume.name }}
    {{- printf "%s %s\n" $pod.metadata.name .mountPath }}
    {{- end }}{{ end }}{{ end }}{{ end }}{{ end }}{{ end }}{{ end }}'
}

# Print the pods in $mounts that lack one of these files, or cannot be asked.
outdated_pods() {
  printf '%s\n' "$mounts" | while read -r pod folder; do
    [ -n "$pod" ] || continue
    for file; do
      kubectl exec "$pod" -- cat "$folder/${file##*/}" 2>/dev/null | cmp -s - "$file" || { echo "$pod" && break; }
    done
  done
}

deadline_s=$(($(date +%s) + WAIT_S))
while :; do
  mounts=$(mounts)
  pods=$(outdated_pods "$@")
  [ -n "$pods" ] || break
  if [ "$(date +%s)" -ge "$deadline_s" ]; then
    echo "error: after $WAIT_S s, these pods do not have the new files:" $pods >&2
    exit 1
  fi
  # A kubelet refreshes a pod's files about once a minute, but at once when the pod changes.
  kubectl annotate pod $pods --overwrite "tallyring/refreshed=$(date +%s)" >/dev/null || true
  sleep 2
done
sleep 2 # agents and readers notice a changed file within a second
echo "every running pod has $*"
