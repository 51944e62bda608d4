# The steps that run tests. Together, `quick_tests` and `slow_tests` run all but those of four release steps.

# What the README's command omits.
slow_targets=(--test slow --test docs --bin template --bin booking)
upgrades='test(operations::upgrade::)'
# `slow_tests` also runs this one, in which the upgrade changes the most files.
one_upgrade='test(a_store_upgrades_under_load)'
shrinking='test(operations::simulate::)'
other_languages='test(other_languages::)'
# Each takes minutes, and a shorter test in another step covers the same feature in another form of state.
under_load='test(a_cloned_state_survives_failing_system_calls)
    or test(a_panic_fails_only_its_command_in_a_) or test(scheduled_backups::links::)
    or test(each_sharded_node_heals_under_load) or test(a_store_survives_crashes_and_a_lost_disk)
    or test(a_plain_state_survives_asymmetric_partitions) or test(three_machines_grow_to_six)'
in_own_steps="($upgrades and not $one_upgrade) or $shrinking or $other_languages or $under_load"

# Like `cargo test`, but fails if the arguments select no test.
cargo_test() {
    cargo test "$@" | tee "$scratch/tests.log"
    grep -q 'ok.*\. [1-9][0-9]* passed' "$scratch/tests.log" || fail "no test has run: cargo test $*"
}

# in_pool FILTERSET [THREADS]: runs tests of all slow targets in one pool, and prints the time of each. They mostly
# wait, so the default is more threads than cores. It fails if the filter selects no test.
in_pool() {
    need_nextest
    # With `--package`, the dependencies would get other features, and cargo would build them again.
    GIT_DIR=$scratch/none cargo nextest run --workspace --locked "${slow_targets[@]}" \
        --config-file .ci/nextest.toml --config "target.'cfg(unix)'.runner = '$PWD/.ci/sudo-if-needed'" \
        --color never --run-ignored all --test-threads "${2:-$((3 * $(nproc)))}" --filterset "$1" 2>&1 |
        tee "$scratch/pool.log"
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
step_quick_tests() {
    local command
    command=$(awk '/<!-- test command -->/ { inside = 1; next } inside && /^```/ { fences++; next }
                   inside && fences == 1 { print } fences == 2 { exit }' README.md)
    [[ $command =~ ^"cargo test --tests -- --test-threads "[0-9]+$ ]] ||
        fail "README.md has another test command than the other steps in .ci/tests.sh assume: $command"
    echo "    $command"
    # Hide the repository, because the command must also pass in an unpacked archive.
    GIT_DIR=$scratch/none $command | tee "$scratch/tests.log"
    ! grep ' \.\.\. ignored' "$scratch/tests.log" || fail "no step runs these tests; move them to a target slow"
}

step_targets() {
    resolved_features >"$scratch/default-features"
    resolved_features --workspace >"$scratch/workspace-features"
    ! grep -vxFf "$scratch/workspace-features" "$scratch/default-features" ||
        fail "--workspace adds features to these crates, so cargo builds them twice; enable those features" \
            "in a default member, too"

    cargo tree --locked --edges normal,build --prefix none --format '{p} {f}' |
        sed 's/ (\*)$//' | grep -vxFf "$scratch/default-features" | cut -d' ' -f1 >"$scratch/rebuilt"
    ! resolved_features --package actix-web --package rustls | cut -d' ' -f1 | grep -xFf "$scratch/rebuilt" ||
        fail "the README's two commands give these crates different features, so both compile actix-web or" \
            "rustls; enable the features of the tests in a normal dependency, too"

    local elsewhere=("${separate_workspaces[@]/%\/Cargo.toml}")
    local build=(cargo test --locked --no-run --message-format json-render-diagnostics)
    { "${build[@]}" --tests && "${build[@]}" --workspace "${slow_targets[@]}"; } >"$scratch/artifacts"
    files_with_tests '*.rs' "${elsewhere[@]/#/:!}" | python3 .ci/untested_files.py "$scratch/artifacts"
}

step_doctests() {
    cargo_test --workspace --locked --doc
}

step_alerts() {
    need_program promtool prometheus
    promtool test rules docs/tests/alerts.yml
}

step_slow_tests() {
    need_program ip iproute2
    need_program strace strace
    need_program haproxy haproxy
    need_program chromedriver chromium chromium-driver
    need_etcd_clients
    need_rclone
    need_releases "$baseline"
    in_pool "not ($in_own_steps)"
}

step_load_tests() {
    need_program ip iproute2
    need_program strace strace
    need_rclone
    # These clusters run under load. With less CPU time, nodes miss the fixed timeouts for status and connections.
    in_pool "$under_load" "$(nproc)"
}

step_shrinking() {
    in_pool "$shrinking"
}

step_other_languages() {
    need_program chromedriver chromium chromium-driver
    need_program firefox-esr firefox-esr
    need_program haproxy haproxy
    need_program nginx nginx-light
    need_program javac default-jdk-headless
    need_program go golang-go
    need_openapi_tools
    in_pool "$other_languages"
}

step_counts() {
    local manifest=example-app/benches/counts/Cargo.toml
    lock_as_the_workspace "$manifest"
    need_program valgrind valgrind
    cargo run --release --quiet --manifest-path "$manifest"
    # A whole write, with real processes. Its batches vary, so these limits are about a tenth above the counts.
    manifest=example-app/benches/benchmark/Cargo.toml
    lock_as_the_workspace "$manifest"
    cargo build --release --quiet --manifest-path "$manifest"
    local counts=("$CARGO_TARGET_DIR/release/benchmark" counts --rounds 1)
    "${counts[@]}" --groups 0 --instructions-max 59000 --allocations-max 39
    "${counts[@]}" --groups 1 --instructions-max 66000 --allocations-max 42
}

# run_seeds COUNT FIRST...: runs COUNT seeds of the mixed simulation from each first seed.
run_seeds() {
    # A release build would compile for longer, and lack the debug assertions.
    local target=$CARGO_TARGET_DIR/seeds
    CARGO_PROFILE_DEV_OPT_LEVEL=1 cargo build --locked --target-dir "$target" -p raft-service \
        --example mixed
    printf '%s\n' "${@:2}" | xargs -n 1 -P 2 "$target/debug/examples/mixed" --seeds "$1" --first
}

step_seeds() { run_seeds 1500 0 1500; }
step_panic_seeds() { run_seeds 1000 1000000 1001000; }
step_store_seeds() { run_seeds 500 2000000 2000500; }
step_change_seeds() { run_seeds 500 3000000 3000500; }
step_key_seeds() { run_seeds 250 4000000 4000250; }
step_overload_seeds() { run_seeds 250 5000000 5000250; }

step_torture() {
    need_program ip iproute2
    need_program strace strace
    # This builds the programs with the features of the other steps.
    cargo test --workspace --locked --test slow --no-run
    local runner=env run
    [ "$EUID" -eq 0 ] || runner=sudo
    # An even seed has the default settings. The short tortures cover the other case of each form.
    for run in plain:2 cloned:1 stored:2 sharded:4; do
        $runner "$CARGO_TARGET_DIR/debug/torture" "${run%:*}" --seed "${run#*:}" --seconds 600
    done
}

step_fuzzers() {
    need_program c++ g++
    local manifest=raft-actor/fuzz/Cargo.toml host corpus name
    lock_as_the_workspace "$manifest"
    host=$(rustc --print host-tuple)
    # These are the coverage flags of `cargo fuzz`, which would build the libraries again for each package.
    # With `--target`, build scripts get no flags.
    local flags=(--cfg fuzzing -Cdebug-assertions -Ccodegen-units=1 -Cpasses=sancov-module
        -Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares,stack-depth}
        -Cllvm-args=-simplifycfg-branch-fold-threshold=0)
    RUSTFLAGS=${flags[*]} cargo build --quiet --release --workspace --target "$host" --manifest-path "$manifest"
    for corpus in */fuzz/corpus/*; do
        name=${corpus##*/}
        echo "    $name"
        # The fuzzer adds its inputs to the first directory.
        mkdir -p "$scratch/corpus/$name"
        "$CARGO_TARGET_DIR/$host/release/$name" "$scratch/corpus/$name" "$corpus" -max_total_time=120 -timeout=30 \
            -malloc_limit_mb=256 -max_len=4096 -verbosity=0 -print_final_stats=1 \
            -artifact_prefix="$CARGO_TARGET_DIR/$name-"
    done
}

step_mutants() {
    need_program ip iproute2
    # With `--package`, the dependencies would get other features, and cargo would build them again.
    cargo build --quiet --workspace --locked --profile test --bin mutants --example simulate
    "$CARGO_TARGET_DIR/debug/mutants"
}
