#!/usr/bin/env bash
# Records a membership with a wanted size and a removed node. Run it in an empty directory: size.sh BIN_DIR
set -euo pipefail
PATH=$1:$PATH

example-app serve --node-id 1 --address 127.0.0.1:26801 --members 1=127.0.0.1:26801 --data size \
    --segment-bytes 131072 --self-repair &
sleep 5
raftctl --node 127.0.0.1:26801 member add 2 127.0.0.1:26802 --learner
raftctl --node 127.0.0.1:26801 member remove 2
curl --fail --json '{"voters": 3}' 127.0.0.1:26801/raft/v1/size
curl --fail --json '{}' 127.0.0.1:26801/raft/v1/snapshot
kill $!
wait
mv size/snapshots .
