#!/usr/bin/env bash
# Records a pending promotion and a retired node. Run it in an empty directory: later_versions.sh BIN_DIR
set -euo pipefail
PATH=$1:$PATH

serve() { example-app serve --node-id "$1" --address "127.0.0.1:2680$1" --data "$2" --segment-bytes 131072 "${@:3}" & }
first() { serve 1 "$1" --members 1=127.0.0.1:26801; sleep 5; }
ctl() { raftctl --node 127.0.0.1:26801 "$@"; }
stop() { kill $(jobs -p); wait; }

first promotion
ctl member add 2 127.0.0.1:26802 --no-wait
curl --fail --json '{}' 127.0.0.1:26801/raft/v1/snapshot
stop
mv promotion/snapshots .

first lost
for node in 2 3; do serve $node $node --join; ctl member add $node 127.0.0.1:2680$node; done
stop
first retired
for node in 2 3; do serve $node $node --join; done
sleep 10
stop
rm -r lost 2 3
