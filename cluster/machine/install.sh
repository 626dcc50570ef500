#!/bin/sh
# Installs this folder's files and starts the agent. Run it as root, and again after any change.
set -eu
cd "$(dirname "$0")"
etc=/etc/tallyring
fail() { echo "error: $*" >&2; exit 1; }

[ "$(id -u)" = 0 ] || fail "run this script as root"
[ -x /opt/tallyring/bin/tallyring ] || fail "install Tallyring in /opt/tallyring first"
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

id tallyring >/dev/null 2>&1 ||
  useradd --system --user-group --home-dir /var/lib/tallyring --shell /usr/sbin/nologin tallyring
backups=$(sed -n 's/^ReadWritePaths=//p' tallyring.service)
if [ -n "$backups" ]; then
  (umask 022 && mkdir -p "$backups")
  [ -n "$(ls -A "$backups")" ] || chown tallyring: "$backups"
  runuser -u tallyring -- test -w "$backups" || fail "the user tallyring cannot write to $backups"
fi

umask 077
install -d -m 755 $etc
for file; do
  case $file in agent.toml | backup.env | tallyring.service)
    [ ! -e $etc/.installed ] || cmp -s "$file" "$etc/$file" ||
      echo "$file has changed, which takes effect after: systemctl restart tallyring"
  esac
  # A running agent must never read a partial file.
  install -m 600 "$file" $etc/.new
  chown tallyring: $etc/.new
  mv $etc/.new "$etc/$file"
done
sha256sum "$@" > $etc/.installed
install -m 644 tallyring.service /etc/systemd/system/
systemctl daemon-reload
systemctl enable --now tallyring
echo "Installed in $etc. You can delete $PWD, unless it is the original. Logs: journalctl -u tallyring"
