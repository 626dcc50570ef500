#!/bin/sh
# Usage: secrets.sh FOLDER. Creates a ring's credentials unless they exist. Requires `tallyring` on PATH.
#   ring.secret                        shared by the ring's agents only
#   tokens.toml                        hashes of the tokens, for the agents
#   redis.password                     for the Valkey on Kubernetes
#   operator.token, prometheus.token   for `tallyring --token` and for Prometheus
set -eu
umask 077
cd "$1"
test ! -e ring.secret || exit 0
python3 -c 'import secrets; print(secrets.token_hex(32), end="")' > redis.password
rm -f tokens.toml
token() {
  name=$1 && shift
  tallyring token "$name" "$@" >> tokens.toml 2> "$name.line"
  sed 's/.*: //' "$name.line" > "$name.token"
  rm "$name.line"
}
token operator --scope read --scope write --scope admin
token prometheus --scope read
chmod 644 prometheus.token # Prometheus runs as a different user
python3 -c 'import secrets; print(secrets.token_hex(32))' > new
mv new ring.secret
