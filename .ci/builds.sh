# The steps that format, lint and build the code and its documentation.

# Nothing in the main workspace builds these. The fuzz targets of all packages share one workspace.
separate_workspaces=(*/benches/*/Cargo.toml raft-actor/fuzz/Cargo.toml docs/sqlite/Cargo.toml
    example-app/composed/Cargo.toml)

# With an example among the targets, cargo resolves features as for the lints, and reuses their dependencies.
documented=(--lib --bin raft-storage --bin mutants --example simulate)

# Makes the lock file of a separate workspace from the main one, so that both use the same versions.
lock_as_the_workspace() {
    local lock=${1%toml}lock
    [ "$lock" -nt Cargo.lock ] || cp Cargo.lock "$lock"
}

step_format() {
    local manifest
    cargo fmt --all --check
    for manifest in "${separate_workspaces[@]}" */fuzz/Cargo.toml; do
        cargo fmt --check --manifest-path "$manifest"
    done
}

step_versions() {
    python3 .ci/minimum_versions.py
}

step_licences() {
    need_deny
    cargo deny --workspace --locked check --config .ci/deny.toml licenses sources
}

step_lints() {
    cargo clippy --workspace --all-features --locked --all-targets -- -D warnings
    # `--all-targets` omits the tests with `test = false`, and makes cargo ignore `--test`.
    cargo clippy --workspace --all-features --locked --test '*' -- -D warnings
}

# Clippy finds neither errors in the instances of generic code, nor those of the linker.
step_examples() {
    cargo build --quiet --workspace --locked --profile test --examples
}

# forwards LIBRARY FEATURE PROTOCOL_FEATURE: fails unless this feature alone enables that feature of
# raft-actor-protocol. In the workspace, another library would enable it.
forwards() {
    cargo tree --locked --package "$1" --no-default-features --features "$2" --edges normal --prefix none \
        --format '{lib} {f}' >"$scratch/enabled"
    grep -q "^raft_actor_protocol .*$3" "$scratch/enabled" || fail "$1/$2 must enable raft-actor-protocol/$3"
}

step_features() {
    forwards raft-actor-client certificates certificates
    forwards raft-actor-client tls generate
    forwards raft-net-http tls certificates
    cargo clippy --locked --package raft-actor --no-default-features -- -D warnings
    cargo clippy --locked --package raft-actor --no-default-features --features tokio -- -D warnings
    cargo clippy --locked --package raft-storage-file --features store -- -D warnings
    cargo clippy --locked --package raft-storage-file --features tool -- -D warnings
    cargo clippy --locked --package raft-service --no-default-features -- -D warnings
    cargo clippy --locked --package raft-service --no-default-features --features redb -- -D warnings
    cargo clippy --locked --package raft-service --no-default-features --features simulator -- -D warnings
    cargo clippy --locked --package raft-service --no-default-features --features openapi -- -D warnings
}

step_workspaces() {
    local manifest
    for manifest in "${separate_workspaces[@]}"; do
        echo "    $manifest"
        lock_as_the_workspace "$manifest"
        # The fuzzers are not linked, so they need neither libFuzzer nor a C++ compiler.
        CUSTOM_LIBFUZZER_PATH=none/none.a \
            cargo clippy --quiet --workspace --all-targets --manifest-path "$manifest" -- -D warnings
        [ -n "$(files_with_tests "${manifest%Cargo.toml}*.rs")" ] || continue
        need_program ip iproute2
        cargo_test --quiet --manifest-path "$manifest" -- --include-ignored
    done
}

step_build_cost() {
    python3 .ci/build_cost.py lines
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
