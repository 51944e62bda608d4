# The steps that build the libraries and the README's program outside the checkout, as a new user would.

# cargo derives the names of build outputs from this path. With a new path, each run would add to them.
outside=$cache/outside-$(cksum <<<"$CARGO_TARGET_DIR" | cut -d' ' -f1)
placeholder=file:///path/to/raft-actor
libraries=(raft-actor raft-actor-testkit raft-storage-file raft-net-http raft-actor-client raft-actor-admin
    raftctl raft-actor-protocol raft-service)

# create_readme_project DIRECTORY SOURCE: the README's program and dependencies, with another source for ours.
create_readme_project() {
    local dependencies
    dependencies=$(awk '/^```/ { inside = $0 == "```toml"; next } inside' README.md)
    [[ $dependencies = *"git = \"$placeholder\""* ]] || fail "README.md has no dependency on $placeholder"
    mkdir -p "$1/src"
    cp example-app/counter/src/main.rs "$1/src/main.rs"
    sed 's/^name = .*/name = "readme-counter"/' <<<"${dependencies//"git = \"$placeholder\""/$2}" >"$1/Cargo.toml"
    # The S3 client of the tests enables these features. Without them, cargo would build actix-web again.
    # The other names keep the program from using the crates.
    printf '%s\n' 'shared-slab = { package = "slab", version = "*" }' \
        'shared-tokio = { package = "tokio", version = "*", features = ["fs"] }' >>"$1/Cargo.toml"
    # The same versions as the workspace, so that the shared target directory has most dependencies.
    cp Cargo.lock "$1"
}

# Creates a workspace of the README's program and the unpacked output of `cargo package`.
create_packages() {
    local library root=$outside/from-packages
    rm -rf "$root"
    cargo package --quiet --locked --allow-dirty --no-verify --target-dir "$scratch/packages" \
        "${libraries[@]/#/--package=}"
    create_readme_project "$root" 'version = "*"'
    printf '[workspace]\nmembers = ["packages/*"]\n\n[patch.crates-io]\n' >>"$root/Cargo.toml"
    for library in "${libraries[@]}"; do
        mkdir -p "$root/packages/$library"
        # Without `-m`, the files would have a fixed time, and cargo would not notice a change.
        tar -xmzf "$scratch/packages/package/$library"-[0-9]*.crate --strip-components 1 \
            -C "$root/packages/$library"
        echo "$library = { path = \"packages/$library\" }" >>"$root/Cargo.toml"
    done
}

# Creates a new repository, so that the check includes uncommitted changes, and a project that depends on it.
create_repository() {
    local repository=$outside/raft-actor
    rm -rf "$repository" "$outside/from-git"
    mkdir -p "$repository"
    git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - |
        tar -x -C "$repository"
    git -C "$repository" init --quiet
    git -C "$repository" add --all
    git -C "$repository" -c user.name=ci -c user.email=ci@localhost commit --quiet --message copy
    create_readme_project "$outside/from-git" "git = \"file://$repository\""
    # The samples of the main guides must compile with the README's dependencies.
    docs/tests/guides/as_shown.sh >"$outside/from-git/src/lib.rs"
}

step_packages() {
    cached "$scratch/packages" create_packages
    local library
    # One at a time, or the features that one library enables could hide that another one lacks them.
    for library in "${libraries[@]}"; do
        echo "    $library"
        # The README's program depends only on raft-service, and is built below.
        [ "$library" = raft-service ] ||
            cargo check --quiet --manifest-path "$outside/from-packages/Cargo.toml" --package "$library"
    done
    cargo build --quiet --manifest-path "$outside/from-packages/Cargo.toml"
    need_program ip iproute2
    README_PROGRAM=$CARGO_TARGET_DIR/debug/readme-counter in_pool 'test(the_program_of_the_readme)'
}

# The tests of the workspace always have the feature `s3`, so only this program shows a build without it.
refuses_a_bucket() {
    local output
    ! output=$(AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=key AWS_ENDPOINT_URL_S3=http://127.0.0.1:1 \
        "$1" --check-config --backup-to s3://bucket 2>&1) && [[ $output = *'feature `s3`'* ]] ||
        fail "a build without the feature s3 must name it: $output"
}

step_from_git() {
    cached "$scratch/repository" create_repository
    cargo build --quiet --manifest-path "$outside/from-git/Cargo.toml"
    refuses_a_bucket "$CARGO_TARGET_DIR/debug/readme-counter"
}

# Users don't get our lock file, and `cargo add` demands the newest version of a crate, with its default features.
step_newest_dependencies() {
    cached "$scratch/repository" create_repository
    local root=$outside/newest repository=file://$outside/raft-actor
    local manifest=(--quiet --manifest-path "$root/Cargo.toml")
    rm -rf "$root"
    create_readme_project "$root" "git = \"$repository\""
    rm "$root/Cargo.lock"
    cargo add "${manifest[@]}" actix-http actix-web ureq
    cargo add "${manifest[@]}" --git "$repository" raftctl
    cargo tree "${manifest[@]}" --depth 1
    # In the usual directory, this `raftctl` would replace that of the workspace.
    local target=$CARGO_TARGET_DIR/newest
    cargo build "${manifest[@]}" --target-dir "$target" --package readme-counter --package raftctl
    need_program ip iproute2
    README_PROGRAM=$target/debug/readme-counter README_RAFTCTL=$target/debug/raftctl \
        in_pool 'test(the_program_of_the_readme)'
}
