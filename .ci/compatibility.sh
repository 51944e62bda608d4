# The steps that use earlier releases: their nodes, and the programs in their documentation.

declare -A releases=(
    [0.1.6]=4670ae7aa6a256e4d063f29997bcfe03bf630a2c
    [0.2.0]=22ebd988bcc9e18cedcefe1a150458ac2c00c3ac
)
# A rolling upgrade works from the baseline. The version gate refuses the release before it.
baseline=0.2.0
before_baseline=0.1.6
# The programs of each release that the upgrade tests run.
declare -A released_programs=([0.1.6]="example-app raftctl" [0.2.0]="example-app raftctl test-app")
# The cached programs. Older checkouts share the cache, so a new layout needs a new name.
released=$cache/releases-v5
old_separate_workspaces=(docs/sqlite example-app/composed)

# unpack_release VERSION DIRECTORY [PATHS...]
unpack_release() {
    local commit=${releases[$1]}
    git cat-file -e "$commit" || fail "the clone lacks $commit; run git fetch --unshallow"
    mkdir -p "$2"
    # Only new mtimes make cargo rebuild in a shared target directory.
    git archive "$commit" "${@:3}" | tar -x -m -C "$2"
}

# build_release VERSION: stores the programs of a release.
build_release() {
    local source=$scratch/source-$1 program
    unpack_release "$1" "$source"
    cargo_once build --quiet --locked --workspace --manifest-path "$source/Cargo.toml" \
        $(printf -- '--bin %s ' ${released_programs[$1]})
    for program in ${released_programs[$1]}; do
        cp "$scratch/target/debug/$program" "$released/$1"
    done
}

# need_releases VERSIONS...: sets `RELEASES` to a directory with the programs of each.
need_releases() {
    local version
    for version in "$@"; do
        cached "$released/$version" build_release "$version"
    done
    export RELEASES=$released
}

step_upgrade() {
    need_releases "$baseline" "$before_baseline"
    # These clusters run under load, like those of `load_tests`.
    in_pool "$upgrades" "$(nproc)"
}

# follow_changelog DIRECTORY: applies the upgrade steps of CHANGELOG.md to the programs of the baseline.
follow_changelog() {
    # Each store says which outputs are refusals. No program calls `try_insert`, or names `Duplicate`.
    local file refuses
    while read -r file refuses; do
        sed -i -E "s/^ *impl (store::)?Store for .*/&\nfn is_refusal(output: \&Self::Output) -> bool { $refuses }/" \
            "$1/$file"
    done <<'END'
docs/examples/store.rs let () = output; false
example-app/template/src/machine.rs matches!(output, Output::Taken | Output::NotHeld)
example-app/booking/src/machine.rs output.is_err()
example-app/booking/src/machine/tests.rs output.is_err()
example-app/booking/tests/earlier/by_hand.rs output.is_err()
example-app/booking/tests/earlier/by_hand/both.rs output.is_err()
END
    # The cursor of another user's scan is refused.
    sed -i 's|\["/me/bookings", &next\]|["/me/bookings"]|' "$1/example-app/booking/tests/main.rs"
    # Three methods of the own parts return a `Result`. A wrapper passes it on, and the others return `Ok`.
    local composed=$1/example-app/composed/src
    sed -i -E 's/(fn (last_applied|last_handover|disk)\(.*\) -> )(.*) \{$/\1Result<\3, raft_actor::Unsupported> {/' \
        "$1/docs/tests/guides/custom_storage.rs" "$composed"/{storage/log.rs,grpc/client.rs}
    sed -i -E 's/^ *(self.*"applied"|bytes\.await).*unwrap_or_default\(\)$/Ok(&)/' "$composed/storage/log.rs"
    sed -i -E 's/^ *self\.disk$/Ok(&)/' "$composed/grpc/client.rs"
}

# create_old_workspace DIRECTORY: this workspace, with the book and the example services of the baseline.
# With the same relative paths and features, it reuses the compiled libraries.
create_old_workspace() {
    local package
    unpack_release "$baseline" "$1" docs example-app/{booking,composed,template}
    follow_changelog "$1"
    for package in docs example-app/booking "${old_separate_workspaces[@]}"; do
        # With the same version, cargo would confuse their build outputs with those of the current packages.
        sed -i "s/^version\b.*/version = \"$baseline\"/" "$1/$package/Cargo.toml"
        sed -i 's|raft-net-http/harness|example-app/harness|' "$1/$package/Cargo.toml"
    done
    for package in "${old_separate_workspaces[@]}"; do
        sed -i "s|\"\.\./\.\./|\"$PWD/|" "$1/$package/Cargo.toml"
        cp Cargo.lock "$1/$package"
    done
    # Of the book's tests, only the samples of the guides are code that a reader would write.
    echo 'mod guides; use raft_harness::ports;' >"$1/docs/tests/main.rs"
    # `--test slow` would select the tests of every package.
    sed -i 's/^name = "slow"/name = "old-booking"/' "$1/example-app/booking/Cargo.toml"
    cp Cargo.lock "$1"
    ln -s "$PWD"/{Cargo.toml,raft-*} "$1"
    ln -s "$PWD"/example-app/{Cargo.toml,counter,harness,src,tests,torture} "$1/example-app"
}

step_old_programs() {
    local root=$scratch/old-programs package
    create_old_workspace "$root"
    local workspace=(--quiet --workspace --manifest-path "$root/Cargo.toml")
    cargo check "${workspace[@]}" --all-features --bins --examples --test docs
    cargo_test "${workspace[@]}" --bin template --bin booking --test old-booking
    for package in "${old_separate_workspaces[@]}"; do
        cargo check --quiet --manifest-path "$root/$package/Cargo.toml"
    done
}
