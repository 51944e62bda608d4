# The step that builds and runs the README's program outside the checkout, as a new user would.

# check_readme_program DIRECTORY: builds the project in this directory, and runs the README's commands.
check_readme_program() {
    mkdir "$1/src"
    cp docs/examples/counter.rs "$1/src/main.rs"
    # The same versions as the workspace, so that the shared target directory has most dependencies.
    cp Cargo.lock "$1"
    cargo build --quiet --manifest-path "$1/Cargo.toml"
    README_PROGRAM=$CARGO_TARGET_DIR/debug/readme-counter \
        cargo_test --quiet --workspace --locked --test docs the_program_of_the_readme
}

# Prints a manifest with the dependencies that the README shows.
readme_manifest() {
    printf '[package]\nname = "readme-counter"\nedition = "2024"\n\n[dependencies]\n'
    awk '/^```/ { inside = $0 == "```toml"; next } inside' README.md
}

step_outside() {
    # cargo derives the names of build outputs from this path. With a new path, each run would add to them.
    local directory library placeholder=file:///path/to/raft-actor
    directory=$cache/outside-$(cksum <<<"$CARGO_TARGET_DIR" | cut -d' ' -f1)
    rm -rf "$directory"
    mkdir -p "$directory"/{packages,from-packages,raft-actor,from-git}
    readme_manifest | grep -qF "git = \"$placeholder\"" || fail "README.md has no dependency on $placeholder"

    echo "    from the output of cargo package"
    cargo package --quiet --locked --allow-dirty --no-verify "${libraries[@]/#/--package=}"
    {
        readme_manifest | sed "s|git = \"$placeholder\"|version = \"0.1\"|"
        echo '[patch.crates-io]'
        for library in "${libraries[@]}"; do
            [[ $library != raftctl && $library != *testkit ]] || continue
            mkdir "$directory/packages/$library"
            # Without `-m`, the files would have a fixed time, and cargo would not notice a change.
            tar -xmzf "$CARGO_TARGET_DIR/package/$library"-0.1.*.crate --strip-components 1 \
                -C "$directory/packages/$library"
            echo "$library = { path = \"../packages/$library\" }"
        done
    } >"$directory/from-packages/Cargo.toml"
    check_readme_program "$directory/from-packages"

    echo "    from a git URL"
    # A new repository, so that the check includes uncommitted changes.
    git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - |
        tar -x -C "$directory/raft-actor"
    git -C "$directory/raft-actor" init --quiet
    git -C "$directory/raft-actor" add --all
    git -C "$directory/raft-actor" -c user.name=ci -c user.email=ci@localhost commit --quiet --message copy
    readme_manifest | sed "s|$placeholder|file://$directory/raft-actor|" >"$directory/from-git/Cargo.toml"
    check_readme_program "$directory/from-git"
    rm -rf "$directory"
}
