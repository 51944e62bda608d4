# The steps that compare the code with earlier releases. 0.1.0 had another API, and no rolling upgrade.

declare -A releases=(
    [0.1.1]=9cbe12146beaa1403b013377f96263d0401cca06
    [0.1.2]=5a2a2d022a65340201613877d249fc09263c299b
    [0.1.3]=0def10151cd8d597a4bdaffa8338e5c9e677ff83
    [0.1.4]=db0944d836ada54535f96557e48716dc6245129b
    [0.1.5]=7bcd597bbad5af840925461377eaadb05803803c
)
# Every full run upgrades from the baseline. Only the step `older_releases` builds the others.
baseline=0.1.5
older_releases=(0.1.1 0.1.2 0.1.3 0.1.4)
# The programs of each release that the upgrade tests run. `counter` is the README's `Service`.
declare -A released_programs=([0.1.1]="example-app raftctl" [0.1.2]="example-app raftctl counter"
    [0.1.3]="example-app raftctl programs" [0.1.4]="example-app raftctl programs"
    [0.1.5]="example-app raftctl programs")
libraries=(raft-actor raft-actor-testkit raft-storage-file raft-net-http raft-actor-client raft-actor-admin
    raftctl raft-actor-protocol raft-service)
declare -A released_library_count=([0.1.1]=7 [0.1.2]=9 [0.1.3]=9 [0.1.4]=9 [0.1.5]=9)
# The cached programs and APIs of the releases. The format of rustdoc's JSON depends on the toolchain.
# Older checkouts share the cache, so a new layout needs a new name.
released=$cache/releases-v2-rust-$(rustc --version | cut -d' ' -f2)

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

# unpack_release VERSION DIRECTORY
unpack_release() {
    local commit=${releases[$1]}
    git cat-file -e "$commit" || fail "the clone lacks $commit; run git fetch --unshallow"
    mkdir "$2"
    # The releases share a target directory and a version number, so only new mtimes make cargo rebuild.
    git archive "$commit" | tar -x -m -C "$2"
}

# build_release VERSION: stores the programs of a release.
build_release() {
    local release=$released/$1 program
    unpack_release "$1" "$release/source"
    cargo_once build --quiet --locked --workspace --manifest-path "$release/source/Cargo.toml" \
        $(printf -- '--bin %s ' ${released_programs[$1]})
    for program in ${released_programs[$1]}; do
        cp "$scratch/target/debug/$program" "$release"
    done
    # The name of the link selects one of the book's programs.
    [ ! -e "$release/programs" ] || ln -s programs "$release/counter"
}

# describe_release VERSION: stores the source and the API of a release.
describe_release() {
    local api=$released/$1-api
    unpack_release "$1" "$api/source"
    rm -rf "$scratch/target/doc"
    describe_api cargo_once --lib --manifest-path "$api/source/Cargo.toml"
    cp "$scratch"/target/doc/raft*.json "$api"
}

# need_releases VERSIONS...
need_releases() {
    local version
    for version in "$@"; do
        cached "$released/$version" build_release "$version"
    done
}

# list_root_names DIRECTORY [visible]: prints the public names in the root of each library, or only those that
# are not hidden. cargo-semver-checks does not notice that the re-export of another crate's item is gone.
list_root_names() {
    jq --raw-output --arg only "${2-}" '
        .index as $items | $items[.root | tostring] | .name as $library | .inner.module.items[]
        | $items[tostring] | select(.visibility == "public")
        | select($only != "visible" or (.attrs | tostring | contains("doc(hidden)") | not))
        | "\($library)::\(.inner.use.name // .name)"
        ' "$1"/raft*.json
}

# collect_api FROM TO: copies the API of the libraries, with the protocol's items inside the client.
collect_api() {
    mkdir "$2"
    local library client=raft_actor_client.json protocol=$1/raft_actor_protocol.json
    for library in "${libraries[@]//-/_}"; do
        # A release lacks the libraries that came later.
        [ ! -e "$1/$library.json" ] || cp "$1/$library.json" "$2"
    done
    [ ! -e "$protocol" ] || python3 .ci/inline_reexports.py "$1/$client" "$protocol" >"$2/$client"
}

# compare_with VERSION: fails if the release offers something that is gone.
compare_with() {
    local api=$released/$1-api old=$scratch/api-$1 file broken=
    cached "$api" describe_release "$1"
    collect_api "$api" "$old"
    [ "$(ls "$old" | wc -l)" -eq "${released_library_count[$1]}" ] || fail "the API of $1 lacks a library"
    { list_features "$api/source/Cargo.toml"; list_root_names "$old" visible; } >"$old/offered"
    ! grep -vxFf "$scratch/api/offered" "$old/offered" || broken=" the features or names above"
    for file in "$old"/*.json; do
        echo "    ${file##*/} of $1"
        # Without the release type, the version numbers would decide which changes are allowed.
        cargo-semver-checks semver-checks --release-type minor --baseline-rustdoc "$file" \
            --current-rustdoc "$scratch/api/${file##*/}" || broken+=" ${file##*/}"
    done
    [ -z "$broken" ] || fail "the comparison with $1 has failed for:$broken"
}

# compare_apis VERSIONS...
compare_apis() {
    need_semver_checks
    need_program jq jq
    # cargo would not run rustdoc if its HTML were up to date.
    rm -rf "$CARGO_TARGET_DIR/doc" "$scratch/api"
    describe_api cargo "${documented[@]}"
    collect_api "$CARGO_TARGET_DIR/doc" "$scratch/api"
    { list_features Cargo.toml; list_root_names "$scratch/api"; } >"$scratch/api/offered"
    local version
    for version in "$@"; do
        compare_with "$version"
    done
}

# with_releases COMMAND...: tells the upgrade tests where the programs are.
with_releases() {
    # The name of the link selects one of the book's programs. cargo builds them for the slow tests of `docs`.
    ln -sf "$(realpath -m "$CARGO_TARGET_DIR/debug/programs")" "$scratch/counter"
    RELEASES=$released COUNTER=$scratch/counter "$@"
}

step_semver() {
    forwards raft-actor-client certificates certificates
    forwards raft-actor-client tls generate
    forwards raft-net-http tls certificates
    compare_apis "$baseline"
}

# check_template VERSION: compiles the template of a release with today's crates, as the owner of a copy would.
check_template() {
    # Released templates keep this URL.
    local copy=$scratch/template-$1 placeholder=file:///path/to/raft-actor
    echo "    the template of $1"
    mkdir "$copy"
    git archive "${releases[$1]}:example-app/template" | tar -x -m -C "$copy"
    sed -i -e "s|\"\.\./raft-actor/|\"$PWD/|" \
        -e "/^raft-actor-testkit/s|git = \"$placeholder\"|path = \"$PWD/raft-actor/testkit\"|" \
        -e "s|git = \"$placeholder\"|path = \"$PWD/raft-net-http/service\"|" "$copy/Cargo.toml"
    cp Cargo.lock "$copy"
    cargo check --quiet --all-targets --manifest-path "$copy/Cargo.toml"
    # Its tests serve three real nodes.
    [ "$1" != "$baseline" ] || cargo_test --quiet --manifest-path "$copy/Cargo.toml"
}

step_older_releases() {
    compare_apis "${older_releases[@]}"
    local version
    for version in "${older_releases[@]}" "$baseline"; do
        check_template "$version"
    done
    need_program ip iproute2
    need_releases "${older_releases[@]}"
    with_releases in_pool "$older_upgrades"
}
