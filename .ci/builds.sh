# The steps that format, lint and build the code and its documentation.

# Nothing in the main workspace builds these.
separate_workspaces=(*/benches/*/Cargo.toml */fuzz/Cargo.toml docs/sqlite/Cargo.toml)

# With an example among the targets, cargo resolves features as for the lints, and reuses their dependencies.
documented=(--lib --bin raft-storage --bin mutants --example torture)

# Makes the lock file of a separate workspace from the main one, so that both use the same versions.
lock_as_the_workspace() {
    local lock=${1%toml}lock
    [ "$lock" -nt Cargo.lock ] || cp Cargo.lock "$lock"
}

step_format() {
    local manifest
    cargo fmt --all --check
    for manifest in "${separate_workspaces[@]}"; do
        cargo fmt --check --manifest-path "$manifest"
    done
}

step_versions() {
    python3 .ci/minimum_versions.py
}

step_lints() {
    cargo clippy --workspace --all-targets --test slow --all-features --locked -- -D warnings
}

step_features() {
    cargo clippy --locked --package raft-actor --no-default-features -- -D warnings
    cargo clippy --locked --package raft-actor --no-default-features --features tokio -- -D warnings
    cargo clippy --locked --package raft-service --no-default-features -- -D warnings
}

step_workspaces() {
    local manifest
    for manifest in "${separate_workspaces[@]}"; do
        echo "    $manifest"
        lock_as_the_workspace "$manifest"
        # The fuzzers are not linked, so they need neither libFuzzer nor a C++ compiler.
        CUSTOM_LIBFUZZER_PATH=none/none.a \
            cargo clippy --quiet --all-targets --manifest-path "$manifest" -- -D warnings
        if git grep --quiet --untracked -E '#\[(.*::)?test' -- "${manifest%Cargo.toml}*.rs"; then
            cargo_test --quiet --manifest-path "$manifest"
        fi
    done
}

# Builds each library from its package, as its users would.
step_packages() {
    # cargo does not expect that a package changes without a new version. So delete what it has unpacked and
    # built in an earlier run.
    local unpacked=${CARGO_HOME:-$HOME/.cargo}/registry/src/- built
    rm -rf "$unpacked"*/raft*-0.1.*
    for built in $(grep -ls -- "$unpacked" "$CARGO_TARGET_DIR"/debug/deps/*raft*.d); do
        rm -rf "$CARGO_TARGET_DIR/debug/.fingerprint/"*"${built: -19:17}"
    done
    cargo package --quiet --locked --allow-dirty "${libraries[@]/#/--package=}"
}

step_rustdoc() {
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --all-features --no-deps --locked "${documented[@]}"
}

step_book() {
    need_mdbook
    mdbook build docs --dest-dir "$scratch/book" 2>&1 | tee "$scratch/book.log"
    ! grep -qE '\[(ERROR|WARN)\]| ERROR | WARN ' "$scratch/book.log" || fail "the book has warnings"
    [ -s "$scratch/book/start.html" ] || fail "the book has no pages"
}
