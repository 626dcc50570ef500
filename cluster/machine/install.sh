#!/bin/sh
# Checks and installs this folder's files. Run it as root, and again after any change.
# Only the first installation starts the agent.
set -eu
cd "$(dirname "$0")"
etc=/etc/tallyring
unit=/etc/systemd/system/tallyring.service
sandbox=$unit.d/backup-folder.conf
program=/opt/tallyring/bin/tallyring
fail() { echo "error: $*" >&2; exit 1; }

backup_folder_of() { [ ! -e "$1" ] || sed -n 's/^X-BackupFolder=//p' "$1" | head -n 1; }

# Whether a path is a mount point, or is declared as one. It is not accessed, since that could block.
is_mount_point() {
  findmnt --list --noheadings --output TARGET | grep -qxF "$1" ||
    [ "$(systemctl show --value -p LoadState -- "$(systemd-escape --path --suffix=mount "$1")")" = loaded ]
}

# The narrowest folder through which the service can write to a backup folder. systemd accesses it
# at every start, and keeps its file system attached, so it must lie above any mount that can fail.
# This follows links one name at a time, so that it never enters such a mount itself.
writable_folder_for() {
  path= rest=${1#/}/ links=0
  while [ -n "${rest#/}" ] && [ $links -lt 40 ]; do
    parent=$path
    path=$parent/${rest%%/*}
    rest=${rest#*/}
    case /var/lib/tallyring/ in "$path"/*) ;; # the service cannot run without these anyway
      *) if is_mount_point "$path"; then echo "${parent:-/}"; return; fi
    esac
    if [ -L "$path" ]; then
      target=$(cd "$parent/" && realpath --no-symlinks --canonicalize-missing "$(readlink "$path")")
      path= rest=${target#/}/$rest links=$((links + 1))
    fi
  done
  case $path in
    /mnt/*) echo /mnt ;; # a file system may be mounted there later
    *) echo "$path" ;;
  esac
}

sandbox_for() {
  writable=$(writable_folder_for "$1")
  echo "# Written by install.sh, so that the agent can write to $1."
  echo "[Service]"
  if [ "$writable" = / ]; then
    # The root cannot be an exception, so this protects the system's folders instead.
    echo "ProtectSystem=full"
    echo "ReadOnlyPaths=/opt /run /var"
  else
    echo "ReadWritePaths=\"-$writable\""
  fi
  echo "# A hung mount can keep an upload from exiting, so a stop kills it without waiting."
  echo "KillMode=process"
  echo "ExecStopPost=-+systemctl kill --signal=KILL %n"
}

[ "$(id -u)" = 0 ] || fail "run this script as root"
[ -d /run/systemd/system ] || fail "this machine does not run systemd"
[ -x $program ] || fail "install Tallyring in /opt/tallyring first"
if [ -e $etc/agent.toml ] && ! grep -qxF "$(grep '^region' agent.toml)" $etc/agent.toml; then
  fail "$etc/agent.toml belongs to another region"
fi
set -- *.toml *.pem *.key ring.secret backup.env tallyring.service
for file; do
  [ -f "$file" ] || fail "$file is missing; follow links when copying: scp -r, rsync -L or tar -h"
  # Replacing a local change could bring back a revoked token or an old secret.
  if [ -e "$etc/$file" ] && ! cmp -s "$file" "$etc/$file"; then
    (cd $etc && grep -qsxF "$(sha256sum "$file")" .installed) ||
      fail "$etc/$file was changed on this machine; copy it to the ring's folder, or delete it"
  fi
done

umask 077
id tallyring >/dev/null 2>&1 ||
  useradd --system --user-group --home-dir /var/lib/tallyring --shell /usr/sbin/nologin tallyring

# The check runs as the service's user, and sees a draft of the new folder in place of the old one.
draft=$(mktemp -d /run/tallyring-install.XXXXXX)
trap 'rm -rf "$draft"' EXIT
[ ! -d $etc ] || cp -a $etc/. "$draft"
chmod 755 "$draft"
install -m 600 -o tallyring -g tallyring -t "$draft" "$@"
as_service() {
  systemd-run --quiet --wait --pipe --collect --uid=tallyring -p ProtectHome=yes -p PrivateTmp=yes \
    -p BindReadOnlyPaths="$draft:$etc" -p WorkingDirectory=$etc -p EnvironmentFile="$draft/backup.env" \
    "$@" </dev/null
}
as_service $program --version >/dev/null ||
  fail "the user tallyring cannot run $program; try: chmod -R go+rX /opt/tallyring"
as_service $program check --config agent.toml >/dev/null ||
  fail "nothing was installed; correct the file in the ring's folder, and copy the folder again"

# A folder that is already in use is skipped, so that an outage of its mount blocks no change.
backups=$(backup_folder_of tallyring.service)
if [ -n "$backups" ] && [ "$backups" != "$(backup_folder_of $unit)" ]; then
  systemd-run --quiet --wait --collect -p RequiresMountsFor="$backups" true ||
    fail "the file system of $backups cannot be mounted"
  (umask 022 && mkdir -p "$backups")
  [ -n "$(ls -A "$backups" | grep -vx 'lost+found')" ] || chown tallyring: "$backups"
  runuser -u tallyring -- test -w "$backups" || fail "the user tallyring cannot write to $backups"
fi

install -d -m 755 $etc
needs_restart=
for file; do
  case $file in agent.toml | backup.env | tallyring.service)
    cmp -s "$file" "$etc/$file" || needs_restart="$needs_restart $file"
  esac
  # A running agent must never read a partial file.
  install -m 600 -o tallyring -g tallyring "$file" $etc/.new
  mv $etc/.new "$etc/$file"
done
sha256sum "$@" > $etc/.installed
[ -e /usr/local/bin/tallyring ] || ln -sf $program /usr/local/bin/

is_first=
[ -e $unit ] || is_first=yes
install -m 644 tallyring.service $unit
systemctl daemon-reload
old_sandbox=$(cat $sandbox 2>/dev/null) || true
new_sandbox=
if [ -n "$backups" ]; then new_sandbox=$(sandbox_for "$backups"); fi
if [ "$new_sandbox" != "$old_sandbox" ]; then
  needs_restart="$needs_restart $sandbox"
  rm -f $sandbox
  [ -z "$new_sandbox" ] || echo "$new_sandbox" | install -D -m 644 /dev/stdin $sandbox
  systemctl daemon-reload
fi
if [ -n "$is_first" ]; then
  echo "Starting the agent. To follow a restore or download: journalctl -f -u tallyring"
  started_at=@$(date +%s)
  if ! systemctl enable --quiet --now tallyring; then
    # Without the unit, the next installation is a first one again.
    systemctl disable --quiet --now tallyring
    rm $unit
    systemctl daemon-reload
    journalctl --quiet -u tallyring --since "$started_at" -o cat | tail -n 20 >&2
    fail "the agent did not start; correct the cause above, and run this script again"
  fi
elif ! systemctl is-active --quiet tallyring; then
  echo "The agent is not running. To start it: sudo systemctl start tallyring"
elif [ -n "$needs_restart" ]; then
  echo "Changes to$needs_restart take effect after: sudo systemctl restart tallyring"
fi
echo "Installed in $etc. You can delete $PWD, unless it is the original. Logs: journalctl -u tallyring"
