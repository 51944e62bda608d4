# Replaces some commands of the pages. A reader uses several terminals. Here, there is only one shell, so the
# programs run in the background.

# `cargo new` creates the directory of the project. `cargo run` starts the program, and waits until it is ready.
# `cargo run --bin NAME` runs another program of the project to its end. `cargo run -- OPTIONS` passes options.
# `cargo build` makes a copy of `programs`, whose name then selects the program. Each call lengthens it,
# so the nodes take it for another build.
cargo() {
    case "$1 $2" in
    new*) mkdir "$2" ;;
    build*)
        [ -e target ] || install -D "$PROGRAM" target/debug/shop
        echo >>target/debug/shop
        ;;
    "run --bin") "$PROGRAM-$3" ;;
    run*)
        # The process of `cargo run 2` or `cargo run -- --config node2.toml` is known as 2.
        local name=$2 options=("${@:2}")
        [ "$2" = -- ] && options=("${@:3}")
        [[ $4 = node?.toml ]] && name=${4//[^0-9]/}
        rm -f "output $name"
        "$PROGRAM" "${options[@]}" >"output $name" 2>&1 &
        echo $! >"process $name"
        for _ in {1..1200}; do
            grep -qs ready "output $name" && break
            sleep 0.05
        done
        cat "output $name"
        ;;
    esac
}

# `raftctl dev OPTIONS -- cargo run` returns when the cluster is ready.
# With `TERMINAL`, rows are printed as a reader sees them, and not as JSON.
raftctl() {
    if [[ $* = dev*" -- cargo run" ]]; then
        dev_cluster "${@:2:$#-4}"
    elif [[ $TERMINAL && ($1 = sql || "$1 $2" = "table get") ]]; then
        SHELL=$BASH script -qec "${RAFTCTL@Q} ${*@Q}" /dev/null | sed 's/\r$//; s/.*\x1b\[K//'
    else
        "$RAFTCTL" "$@"
    fi
}

# Runs `raftctl dev` with the program in the background. At the end, waits until its nodes have stopped.
dev_cluster() {
    "$RAFTCTL" dev "$@" -- "$PROGRAM" >"output dev" 2>&1 &
    dev=$!
    trap "kill $!; wait" EXIT
    for _ in {1..600}; do
        grep -qs "can lose" "output dev" && return
        sleep 0.1
    done
    cat "output dev"
}

# Repeats a command until it succeeds, for about a minute.
eventually() {
    local end=$((SECONDS + 60))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || { echo "still failing after a minute: $*"; return 1; }
        sleep 0.2
    done
}

# Succeeds if the tutorial's cluster has saved a backup.
backed_up() {
    ls backups/*.backup
}

# archived EXECUTABLE TEXT: succeeds if the tutorial's log archive has a command with this text.
archived() {
    "./$1" replay backups | grep "$2"
}

# `pkill -9 -f 'counter 2'` kills node 2, and `pkill -9 -x shop` all nodes of `raftctl dev`.
# This function kills only nodes of this test, not other programs with the same name.
pkill() {
    if [ "$2" = -x ]; then
        kill "$1" $(cat /proc/"$dev"/task/*/children)
        return
    fi
    local process
    process=$(<"process $(tr -dc 0-9 <<<"${*:2}")")
    kill "$1" "$process"
    while kill -0 "$process"; do sleep 0.01; done
}

# Interrupts all nodes, like Ctrl-C in each terminal, and waits up to 20 seconds until they have stopped.
stop() {
    kill -INT $(jobs -p)
    for _ in {1..200}; do
        [ -z "$(jobs -pr)" ] && return
        sleep 0.1
    done
    echo "still running after 20 s: $(jobs -r)"
}

# No program may outlive its session.
trap 'kill -9 $(jobs -p) 2>/dev/null; wait' EXIT
