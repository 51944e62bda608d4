# The steps that run tests.

# Like `cargo test`, but fails if the arguments select no test.
cargo_test() {
    cargo test "$@" | tee "$scratch/tests.log"
    grep -q 'ok.*\. [1-9][0-9]* passed' "$scratch/tests.log" || fail "no test has run: cargo test $*"
}

# With `--package`, the dependencies would get other features, and cargo would build them again.
long_tests() {
    cargo_test --workspace --locked --test slow "$@"
}

# Runs exactly what the README tells its readers to run.
step_tests() {
    local command
    command=$(awk '/<!-- test command -->/ { inside = 1; next } inside && /^```/ { fences++; next }
                   inside && fences == 1 { print } fences == 2 { exit }' README.md)
    [ -n "$command" ] || fail "README.md has no command after <!-- test command -->"
    echo "    $command"
    # Hide the repository, because the command must also pass in an unpacked archive.
    GIT_DIR=$scratch/none bash -euo pipefail -c "$command"
}

step_ignored_tests() {
    need_program chromedriver chromium chromium-driver
    need_etcd_clients
    cargo_test --workspace --locked --tests -- --ignored
}

step_alerts() {
    need_program promtool prometheus
    promtool test rules docs/tests/alerts.yml
}

# The steps `root_tests` and `upgrades` run the rest of the long tests.
step_long_tests() {
    need_program strace strace
    need_etcd_clients
    long_tests -- --include-ignored --skip ::as_root:: --skip long::upgrade::
}

step_root_tests() {
    need_program ip iproute2
    local runner=env
    [ "$EUID" -eq 0 ] || runner=sudo
    long_tests --config "target.'cfg(unix)'.runner = '$runner'" -- --include-ignored ::as_root::
}

step_counts() {
    need_program valgrind valgrind
    local manifest=example-app/benches/counts/Cargo.toml
    lock_as_the_workspace "$manifest"
    cargo run --release --quiet --manifest-path "$manifest"
}
