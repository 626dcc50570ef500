#!/bin/bash
# A Kubernetes cluster with real pods, in its own namespaces and in children of the caller's cgroups.
# It needs root and cgroup v1. Nothing in it has a default route.
#
#   cluster.sh up STATE                     run the control plane until standard input is closed
#   cluster.sh enter STATE COMMAND...       run a command with the cluster's network and DNS
#   cluster.sh add_node STATE NAME NUMBER ZONE IMAGE...   inside: run a node with these image archives
#
# Nodes share the cluster's network, but each has its own processes, mounts, kubelet and containerd.
# POD.NAMESPACE.example.com serves as a region's domain. STATE/s3.env has the variables for s3://bucket.
set -euo pipefail
SELF=$(realpath "$0") STEP=$1 STATE=$(realpath -m "$2")
GATEWAY=10.200.0.1 PODS=10.200.0.0/16 SERVICES=10.96.0.0/16
VOLUMES_PER_NODE=40
shift 2

until_true() {
  for _ in $(seq 600); do "$@" >/dev/null 2>&1 && return; sleep 0.5; done
  echo "never succeeded: $*" >&2 && return 1
}

start() { "$@" >"/var/log/$1.log" 2>&1 & }

# Print the folder of a new child for each of this process's cgroups, whose limits still apply.
make_cgroups() {
  while IFS=: read -r _ controller path; do
    [ -n "$controller" ] || continue
    local parent=/sys/fs/cgroup/${controller#name=}$path
    [ -e "$parent/cgroup.procs" ] || { echo "$parent is not a cgroup" >&2 && exit 1; }
    mkdir "$parent/$1"
    echo "$parent/$1"
    if [ "$controller" = cpuset ]; then
      for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"$parent/$1/$file"; done
    fi
  done </proc/self/cgroup
}

# Move this process into the cgroups that a file lists.
join_cgroups() {
  while read -r folder; do echo $BASHPID >"$folder/cgroup.procs"; done <"$1"
}

# Keep what daemons write in memory, except for logs in FOLDER, and show only this namespace's cgroups.
mount_private_folders() {
  mkdir -p "$1/log"
  mount -t tmpfs tmpfs /run
  mount -t tmpfs tmpfs /var/lib
  mount --bind "$1/log" /var/log
  mount -t tmpfs tmpfs /sys/fs/cgroup
  cut -d: -f2 /proc/self/cgroup | grep . | while read -r controller; do
    mkdir "/sys/fs/cgroup/${controller#name=}"
    mount -t cgroup -o "${controller/name=/none,name=}" cgroup "/sys/fs/cgroup/${controller#name=}"
  done
}

# The kubelet would change six settings of the whole kernel, and read its log. Only this network's
# settings stay writable, and the kubelet sees plain files that hold the values it wants.
protect_kernel() {
  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind /proc/sys /proc/sys
  mount -o remount,bind,ro /proc/sys
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    local name=${setting%=*}
    echo "${setting#*=}" >"/run/${name##*/}"
    mount --bind "/run/${name##*/}" "/proc/sys/$name"
  done
  mount --bind /dev/null /dev/kmsg
}

up() {
  mkdir -p "$STATE"
  trap down EXIT
  make_cgroups "tallyring-cluster-$$" >"$STATE/cgroups"
  (
    join_cgroups "$STATE/cgroups"
    exec env -i PATH="$PATH" HOME="$STATE" KUBECONFIG="$STATE/kubeconfig" \
      unshare --mount --pid --net --uts --ipc --cgroup --fork --kill-child --mount-proc \
      "$SELF" control_plane "$STATE"
  ) &
  echo $! >"$STATE/pid"
  read -r _ || true
}

down() {
  trap '' INT TERM
  kill -KILL $(jobs -p) 2>/dev/null || true
  while read -r folder; do until_true find "$folder" -depth -type d -delete; done <"$STATE/cgroups"
}

enter() {
  join_cgroups "$STATE/cgroups"
  exec nsenter --target "$(pgrep -P "$(cat "$STATE/pid")")" --mount --pid --net --uts --ipc --cgroup \
    env --chdir="$PWD" "$@"
}

make_network() {
  printf '%s\n' "nameserver $GATEWAY" 'search cluster.local' >resolv.conf
  mount --bind resolv.conf /etc/resolv.conf
  ip link set lo up
  ip link add cni0 address 02:00:00:00:00:01 type bridge
  ip address add $GATEWAY/16 dev cni0
  ip link set cni0 up
  ip route add $SERVICES dev cni0
  sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
}

configure_control_plane() {
  local token && token=$(openssl rand -hex 16)
  openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:$GATEWAY \
    -keyout api.key -out api.pem 2>/dev/null
  echo "$token,admin,1,system:masters" >tokens.csv
  install -m 600 /dev/stdin kubeconfig <<END
{apiVersion: v1, kind: Config, current-context: test,
 users: [{name: test, user: {token: "$token"}}],
 clusters: [{name: test, cluster: {server: "https://$GATEWAY:6443", certificate-authority: $STATE/api.pem}}],
 contexts: [{name: test, context: {cluster: test, user: test}}]}
END
  cat >Corefile <<END
cluster.local example.com {
  bind $GATEWAY
  rewrite stop {
    name regex ^([^.]+)\.([^.]+)\.example\.com\.$ {1}.tallyring-peers.{2}.svc.cluster.local.
    answer name ^([^.]+)\.tallyring-peers\.([^.]+)\.svc\.cluster\.local\.$ {1}.{2}.example.com.
  }
  kubernetes cluster.local {
    kubeconfig $STATE/kubeconfig test
  }
  cache 30
}
. {
  bind $GATEWAY
  template ANY ANY {
    rcode NXDOMAIN
  }
}
END
  printf '%s\n' AWS_ACCESS_KEY_ID=key "AWS_SECRET_ACCESS_KEY=$(openssl rand -hex 16)" AWS_REGION=local \
    AWS_ALLOW_HTTP=true AWS_ENDPOINT_URL=http://$GATEWAY:8333 >s3.env
}

control_plane() {
  cd "$STATE"
  mount -t sysfs -o ro sysfs /sys
  mount_private_folders "$STATE"
  protect_kernel
  make_network
  configure_control_plane
  start etcd --data-dir /var/lib/etcd --unsafe-no-fsync
  start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=$GATEWAY \
    --advertise-address=$GATEWAY --tls-cert-file=api.pem --tls-private-key-file=api.key \
    --token-auth-file=tokens.csv --authorization-mode=RBAC --service-cluster-ip-range=$SERVICES \
    --service-account-issuer=https://$GATEWAY:6443 --service-account-key-file=api.pem \
    --service-account-signing-key-file=api.key --kubelet-preferred-address-types=InternalIP
  mkdir -p s3/bucket
  MINIO_ROOT_USER=key MINIO_ROOT_PASSWORD=$(sed -n 's/^AWS_SECRET_ACCESS_KEY=//p' s3.env) \
    MINIO_UPDATE=off MINIO_BROWSER=off start minio server --quiet --address $GATEWAY:8333 s3
  until_true kubectl get --raw /readyz
  local options=(--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false)
  start kube-controller-manager "${options[@]}" --root-ca-file=api.pem \
    --service-account-private-key-file=api.key --flex-volume-plugin-dir=/var/lib/volume-plugins
  start kube-scheduler "${options[@]}"
  start coredns -conf Corefile
  kubectl create -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
END
  touch ready
  # One proxy serves the shared network. It exits if its node is deleted, so that must stay.
  until_true kubectl get node a
  start kube-proxy --kubeconfig=kubeconfig --hostname-override=a --proxy-mode=iptables \
    --cluster-cidr=$PODS --oom-score-adj=0 --conntrack-max-per-core=0 \
    --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
  wait
}

# Killing the process in STATE/NAME/pid ends the node and all its pods at once.
add_node() {
  mkdir "$STATE/$1" && echo $$ >"$STATE/$1/pid"
  make_cgroups "node-$1" >"$STATE/$1/cgroups"
  join_cgroups "$STATE/$1/cgroups"
  exec unshare --mount --pid --uts --cgroup --fork --kill-child --mount-proc "$SELF" node "$STATE" "$@"
}

configure_node() {
  local subnet=$1
  cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true # without CAP_SYS_RESOURCE, no process may lower its score
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
END
  mkdir cni && cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "cni0", "hairpinMode": true,
  "ipam": {
    "type": "host-local",
    "ranges": [[{"subnet": "$PODS", "rangeStart": "$subnet.2", "rangeEnd": "$subnet.250", "gateway": "$GATEWAY"}]],
    "routes": [{"dst": "$SERVICES", "gw": "$GATEWAY"}]}}]}
END
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: $subnet.1
healthzPort: 0
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: 0
clusterDNS: [$GATEWAY]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /var/lib/volume-plugins
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
END
}

# A volume is used once: it keeps its data after its claim is deleted.
volumes_of() {
  for number in $(seq $VOLUMES_PER_NODE); do
    mkdir -p "volumes/$number"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1-$number}
spec:
  storageClassName: local
  capacity: {storage: 1Ti}
  accessModes: [ReadWriteOnce]
  local: {path: $PWD/volumes/$number}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$1]}]
END
  done
}

node() {
  local name=$1 subnet=10.200.$2 zone=$3
  cd "$STATE/$name"
  mount_private_folders "$PWD"
  protect_kernel
  mount --make-rshared /
  hostname "$name"
  ip address add "$subnet.1/32" dev cni0
  configure_node "$subnet"
  start containerd --config containerd.toml
  until_true ctr version
  for image in "${@:4}"; do ctr -n k8s.io images import "$image"; done
  start kubelet --kubeconfig="$STATE/kubeconfig" --config=kubelet.yaml --node-ip="$subnet.1" \
    --node-labels="topology.kubernetes.io/zone=$zone"
  volumes_of "$name" | kubectl create -f - >/dev/null
  until_true kubectl wait --for=condition=Ready "node/$name"
  touch ready
  wait
}

case $STEP in
  up | enter | add_node | control_plane | node) "$STEP" "$@" ;;
  *) sed -n '2,10s/^# \?//p' "$SELF" >&2 && exit 2 ;;
esac
