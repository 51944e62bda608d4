#!/usr/bin/env bash
# Records a membership with lent votes and data groups. Run it in an empty directory: lent_data.sh BIN_DIR
set -euo pipefail
PATH=$1:$PATH
members=1=127.0.0.1:26801,2=127.0.0.1:26802,3=127.0.0.1:26803

for node in 1 2 3 4; do
    example-app serve-sharded --node-id $node --address 127.0.0.1:2680$node --members $members --data node$node \
        --join=$([ $node = 4 ] && echo true || echo false) --segment-bytes 131072 --groups 1 --shards 2 \
        --self-repair --voters 3 &
    process[node]=$!
done
sleep 10
raftctl --node 127.0.0.1:26803 health --all-members --wait 1m
# Node 2 stops only once node 4 has the data group of node 1.
for node in 1 2; do
    kill ${process[node]}
    wait ${process[node]}
done
sleep 3
curl --fail --json '{}' --header 'raft-group: 0' 127.0.0.1:26803/raft/v1/snapshot
kill -KILL ${process[3]} ${process[4]}
wait
mv node3/group0/snapshots .
rm -r node?
