for n in $(seq 300); do
    curl -sf --retry 30 --retry-delay 1 --retry-all-errors localhost:7001/commands \
        -H "idempotency-key: tea-$n" --json '{"Buy":{"customer":"bob","product":"tea","quantity":1}}'
done
