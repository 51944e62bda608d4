# The steps that run tests. Together, they run all tests of the default targets and of the targets `slow`.

# The step `long_tests` skips exactly the slow tests that `root_tests`, `upgrades` and `release` select.
root_filter=::as_root::
upgrade_filter=long::upgrade::
older_upgrade_filter=long::upgrade::older_releases::

# For tests that mostly wait.
many_threads=--test-threads=$((3 * $(nproc)))

# Like `cargo test`, but fails if the arguments select no test.
cargo_test() {
    cargo test "$@" | tee "$scratch/tests.log"
    grep -q 'ok.*\. [1-9][0-9]* passed' "$scratch/tests.log" || fail "no test has run: cargo test $*"
}

# With `--package`, the dependencies would get other features, and cargo would build them again.
long_tests() {
    cargo_test --workspace --locked --test slow "$@"
}

# files_with_tests PATHSPECS...
files_with_tests() {
    git grep --untracked --files-with-matches -E '^ *#\[(\w+::)*test\b' -- "$@" || [ $? -eq 1 ]
}

# Prints the packages that these cargo options select, and all their dependencies, each with its features.
resolved_features() {
    cargo tree --locked --edges normal,build,dev --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//'
}

# Runs exactly what the README tells its readers to run.
step_tests() {
    local command
    command=$(awk '/<!-- test command -->/ { inside = 1; next } inside && /^```/ { fences++; next }
                   inside && fences == 1 { print } fences == 2 { exit }' README.md)
    [[ $command =~ ^"cargo test --tests -- --test-threads "[0-9]+$ ]] ||
        fail "README.md has another test command than the other steps in .ci/tests.sh assume: $command"
    echo "    $command"
    # Hide the repository, because the command must also pass in an unpacked archive.
    GIT_DIR=$scratch/none $command
}

step_targets() {
    resolved_features >"$scratch/default-features"
    resolved_features --workspace >"$scratch/workspace-features"
    ! grep -vxFf "$scratch/workspace-features" "$scratch/default-features" ||
        fail "--workspace adds features to these crates, so cargo builds them twice; enable those features" \
            "in a default member, too"

    local targets elsewhere=("${separate_workspaces[@]/%\/Cargo.toml}")
    for targets in --tests --test=slow; do
        cargo test --workspace --locked --no-run --message-format json-render-diagnostics "$targets"
    done >"$scratch/artifacts"
    files_with_tests '*.rs' "${elsewhere[@]/#/:!}" | python3 .ci/untested_files.py "$scratch/artifacts"
    # Clippy finds neither errors in the instances of generic code, nor those of the linker.
    cargo build --quiet --workspace --locked --examples
}

step_doctests() {
    cargo_test --workspace --locked --doc
}

# Runs the tests of the packages that are not default members.
step_other_tests() {
    local tested runner="target.'cfg(unix)'.runner = ['$PWD/.ci/unless-tested']"
    tested=$(cargo tree --locked --edges normal --depth 0 | cut -d' ' -f1 | xargs)
    TESTED_PACKAGES=$tested GIT_DIR=$scratch/none \
        cargo_test --workspace --locked --tests --config "$runner" -- "$many_threads"
}

step_ignored_tests() {
    need_program chromedriver chromium chromium-driver
    cargo_test --workspace --locked --tests -- --ignored
}

step_alerts() {
    need_program promtool prometheus
    promtool test rules docs/tests/alerts.yml
}

step_long_tests() {
    need_program ip iproute2
    need_program strace strace
    need_program haproxy haproxy
    need_etcd_clients
    need_rclone
    GIT_DIR=$scratch/none \
        long_tests -- --include-ignored --skip "$root_filter" --skip "$upgrade_filter" "$many_threads"
}

step_root_tests() {
    need_program ip iproute2
    local runner=env
    [ "$EUID" -eq 0 ] || runner=sudo
    long_tests --config "target.'cfg(unix)'.runner = '$runner'" -- --include-ignored "$root_filter"
}

step_counts() {
    local manifest=example-app/benches/counts/Cargo.toml
    lock_as_the_workspace "$manifest"
    cargo build --release --quiet --manifest-path "$manifest"
    $only_compile && return
    need_program valgrind valgrind
    cargo run --release --quiet --manifest-path "$manifest"
}

step_seeds() {
    # A release build would compile for longer, and lack the debug assertions.
    local target=$CARGO_TARGET_DIR/seeds
    CARGO_PROFILE_DEV_OPT_LEVEL=1 cargo build --locked --target-dir "$target" -p raft-storage-file \
        --example mixed
    printf '%s\n' 0 1500 | xargs -n 1 -P 2 "$target/debug/examples/mixed" --seeds 1500 --first
}

step_torture() {
    need_program ip iproute2
    need_program strace strace
    # This builds the programs with the features of the other steps.
    cargo test --workspace --locked --test slow --no-run
    local runner=env run
    [ "$EUID" -eq 0 ] || runner=sudo
    for run in plain:1 cloned:2 stored:3 sharded:5; do
        $runner "$CARGO_TARGET_DIR/debug/torture" "${run%:*}" --seed "${run#*:}" --seconds 600
    done
}
