#!/bin/bash
# Builds the cluster's images as archives in the folder OUT. No image is pulled.
#
#   images.sh base OUT                             pause, Valkey, and a stand-in for Python's image
#   images.sh tallyring OUT BASE WHEELS TREE NAME  the Dockerfile of a source tree, on that stand-in
set -euo pipefail
SELF=$(realpath "$0") STEP=$1 OUT=$(realpath -m "$2")
shift 2
export BUILDAH_ISOLATION=chroot BUILDAH_FORMAT=docker

# Run a step without a network, and keep buildah's storage in OUT/work.
isolated() {
  mkdir -p "$OUT/work/lib"
  unshare --mount --net --pid --fork --kill-child --mount-proc bash -ec \
    'mount -t tmpfs tmpfs /run && mount --bind "$2/work/lib" /var/lib && exec "$0" "$@"' \
    "$SELF" "$1" "$OUT" "${@:2}"
  rm -rf "$OUT/work"
}

base() {
  mkdir -p "$OUT/work/debs" && cd "$OUT/work"
  micromamba create -qy -p "$PWD/valkey" -c conda-forge valkey-server
  apt-cache depends --recurse --no-{recommends,suggests,conflicts,breaks,replaces,enhances} \
    python3-venv coreutils dash netbase tzdata busybox-static | grep '^[a-z]' | sort -u |
    (cd debs && xargs apt-get download -qq -o APT::Sandbox::User=root)
  isolated build_base
}

# commit FILE NAME FOLDER OPTION...
commit() {
  local container && container=$(buildah from scratch)
  buildah add -q "$container" "$3" /
  buildah config "${@:4}" "$container"
  buildah commit -q --rm "$container" "docker-archive:$OUT/$1:$2"
}

build_base() {
  cd "$OUT/work"
  # Unpacking the packages, without running their scripts, is enough for Python.
  for package in debs/*.deb; do dpkg-deb -x "$package" root; done
  mkdir -p root/{tmp,run,proc,sys,dev,root,etc/ssl/certs} && chmod 1777 root/tmp
  echo root:x:0:0::/root:/bin/sh >root/etc/passwd && echo root:x:0: >root/etc/group
  # Without any CA, the S3 client fails even for plain HTTP.
  cat root/usr/share/ca-certificates/mozilla/*.crt >root/etc/ssl/certs/ca-certificates.crt

  mkdir pause && cp root/bin/busybox pause
  commit pause.tar localhost/pause:1 pause --entrypoint '["/busybox", "sleep", "2147483647"]'
  cp -a root with-valkey && cp -a valkey with-valkey/valkey
  # Valkey's own image is compiled without protected mode.
  printf '%s\n' '#!/bin/sh' 'exec /valkey/bin/valkey-server --protected-mode no "$@"' |
    install /dev/stdin with-valkey/usr/bin/valkey-server
  commit valkey.tar "docker.io/$(awk '$1 == "image:" && /valkey/ {print $2}' "$CHART_VALUES")" \
    with-valkey --env PATH=/usr/bin:/bin:/valkey/bin
  chroot root /usr/bin/python3 -m compileall -q -x '/(tests?|lib2to3)/' /usr/lib/python3.11
  chroot root /usr/bin/python3 -m venv /usr/local
  commit python.tar localhost/python root \
    --env PATH=/usr/local/bin:/usr/bin:/bin --env PIP_NO_INDEX=1 --env PIP_FIND_LINKS=/wheels
}

tallyring() { isolated build_tallyring "$@"; }

build_tallyring() {
  local base=$1 wheels=$2 tree=$3 name=$4
  cd "$tree"
  buildah tag "$(buildah pull -q "docker-archive:$base/python.tar")" \
    "$(awk '/^FROM/ {print $2; exit}' deploy/Dockerfile)"
  buildah bud -q --pull-never --volume "$wheels:/wheels:ro" --ignorefile deploy/Dockerfile.dockerignore \
    -f deploy/Dockerfile -t "$name" .
  buildah push -q "$name" "docker-archive:$OUT/tallyring.tar:$name"
}

CHART_VALUES=$(dirname "$SELF")/../../../deploy/helm/values.yaml
case $STEP in
  base | build_base | tallyring | build_tallyring) "$STEP" "$@" ;;
  *) sed -n '2,5s/^# \?//p' "$SELF" >&2 && exit 2 ;;
esac
