# The steps that compare the code with the last release.

release_commit=9cbe12146beaa1403b013377f96263d0401cca06
# The format of rustdoc's JSON depends on the toolchain.
release=$cache/release-${release_commit:0:8}-rust-$(rustc --version | cut -d' ' -f2)
released_libraries=(raft-actor raft-actor-testkit raft-storage-file raft-net-http raft-actor-client
    raft-actor-admin raftctl)
libraries=("${released_libraries[@]}" raft-actor-protocol raft-service)

# describe_api CARGO OPTIONS...: writes the API of all libraries to `doc/*.json` in the target directory.
# cargo-semver-checks can do this itself, but builds the dependencies again for each library.
describe_api() {
    RUSTDOC=$PWD/.ci/rustdoc-json "$1" doc --quiet --workspace --all-features --no-deps --locked "${@:2}"
}

# Prints the features of each library, and the features that they enable. rustdoc's JSON lacks them.
list_features() {
    cargo metadata --format-version 1 --no-deps --manifest-path "$1" | jq --raw-output '
        .packages[] | select(.publish != []) | .name as $name | .features | to_entries[]
        | "\($name)/\(.key)", "\($name)/\(.key) enables \(.value[] | select(test("[:/]") | not))"'
}

# forwards LIBRARY FEATURE PROTOCOL_FEATURE: fails unless this feature alone enables that feature of
# raft-actor-protocol. The comparison of the APIs enables all features, so it would miss this.
forwards() {
    cargo tree --locked --package "$1" --no-default-features --features "$2" --edges normal --prefix none \
        --format '{lib} {f}' >"$scratch/enabled"
    grep -q "^raft_actor_protocol .*$3" "$scratch/enabled" || fail "$1/$2 must enable raft-actor-protocol/$3"
}

build_release() {
    git cat-file -e "$release_commit" || fail "the clone lacks $release_commit; run git fetch --unshallow"
    mkdir "$release/source"
    git archive "$release_commit" | tar -x -C "$release/source"
    cargo_once build --quiet --locked --manifest-path "$release/source/Cargo.toml" --bin example-app
    describe_api cargo_once --manifest-path "$release/source/Cargo.toml"
    cp "$scratch/target/debug/example-app" "$scratch"/target/doc/*.json "$release"
}

need_release() {
    wait_for_tools
    cached "$release" build_release
}

step_semver() {
    need_release
    need_semver_checks
    need_program jq jq
    list_features "$release/source/Cargo.toml" >"$scratch/released-features"
    list_features Cargo.toml >"$scratch/features"
    ! grep -vxFf "$scratch/features" "$scratch/released-features" || fail "these released features are gone"
    forwards raft-actor-client certificates certificates
    forwards raft-actor-client tls generate
    forwards raft-net-http tls certificates

    # cargo would not run rustdoc if its HTML were up to date.
    rm -rf "$CARGO_TARGET_DIR/doc"
    describe_api cargo "${documented[@]}"
    local library broken= client=$CARGO_TARGET_DIR/doc/raft_actor_client.json
    python3 .ci/inline_reexports.py "$client" "${client%client.json}protocol.json" >"$scratch/client.json"
    mv "$scratch/client.json" "$client"
    for library in "${released_libraries[@]//-/_}"; do
        echo "    $library"
        cargo-semver-checks semver-checks --release-type minor --baseline-rustdoc "$release/$library.json" \
            --current-rustdoc "$CARGO_TARGET_DIR/doc/$library.json" || broken+=" $library"
    done
    [ -z "$broken" ] || fail "the comparison with ${release_commit:0:8} has failed for:$broken"
}

step_upgrades() {
    need_release
    OLD_EXAMPLE_APP=$release/example-app long_tests -- --include-ignored long::upgrade::
}
