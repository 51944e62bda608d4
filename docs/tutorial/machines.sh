export RAFTCTL_CERTS=certs/operator

# start_node NUMBER EXECUTABLE
start_node() {
    (cd "machine$1" && exec "../$2" --config node.toml >>log.txt 2>&1) &
    echo $! >"machine$1/pid"
}

# stop_node NUMBER
stop_node() {
    kill "$(cat "machine$1/pid")" && wait "$(cat "machine$1/pid")"
}

# call PATH [OPTIONS OF CURL]
call() {
    curl -sS --cacert certs/client/ca.pem --cert certs/client/cert.pem --key certs/client/key.pem \
        "https://127.0.0.1:7001$1" "${@:2}"
}

# buy CUSTOMER QUANTITY PRODUCT
buy() {
    call /commands --json "{\"Buy\":{\"customer\":\"$1\",\"quantity\":$2,\"product\":\"$3\"}}"
}
