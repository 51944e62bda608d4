#!/usr/bin/env bash
# Records two clusters in which a spare has replaced a killed voter, with and without its right to return.
# Run it in an empty directory: replaced_voter.sh BIN_DIR
set -euo pipefail
PATH=$1:$PATH
members=1=127.0.0.1:26801,2=127.0.0.1:26802,3=127.0.0.1:26803

for returns in true false; do
    for node in 1 2 3 4; do
        example-app serve --node-id $node --address 127.0.0.1:2680$node --members $members \
            --data returns-$returns/node$node --join=$([ $node = 4 ] && echo true || echo false) \
            --segment-bytes 131072 --self-repair --voters 3 --voter-timeout 10s --voters-return=$returns &
        process[node]=$!
    done
    sleep 10
    raftctl --node 127.0.0.1:26803 health --all-members --wait 1m
    kill -KILL ${process[1]}
    until curl --silent 127.0.0.1:26803/raft/v1/status | grep '"voters":\[2,3,4\]'; do sleep 1; done
    sleep 3
    # Sets the key `a` to `b`.
    curl --fail --json '{"key": "YQ==", "value": "Yg=="}' 127.0.0.1:26803/v3/kv/put
    raftctl --node 127.0.0.1:26803 snapshot || true
    kill -KILL ${process[2]} ${process[3]} ${process[4]}
    wait
done
