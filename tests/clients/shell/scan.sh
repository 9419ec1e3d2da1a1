#!/usr/bin/env bash
# `redis-cli --scan` on a follower, while the leader is killed: `scan.sh HOST:PORT …`.
set -euo pipefail

leader=(redis-cli -u "redis://$1")
follower=(redis-cli -u "redis://$2")
keys=$(seq --format 'scan:%04g' 2000)

# Half of the keys have a lifetime.
sed 's/.*/SET & 1/; 1~2s/$/ EX 3600/' <<<"$keys" | "${leader[@]}" --pipe
: >found # An earlier run has left its keys there.
# The pauses between its steps let the scan outlast the leader.
"${follower[@]}" --scan --pattern 'scan:*' -i 0.01 >found &
scan=$!
trap 'kill "$scan" 2>/dev/null || true' EXIT
while [ ! -s found ] && kill -0 "$scan"; do sleep 0.01; done
echo kill
while "${leader[@]}" ping >/dev/null 2>&1; do sleep 0.01; done
before=$(wc -l <found)
wait "$scan"
diff <(echo "$keys") <(sort found)
echo "each of 2000 keys once, $before of them printed before the kill"
[ "$before" -lt 2000 ]
