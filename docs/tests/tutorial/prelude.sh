# Replaces some commands of the pages. A reader uses several terminals. Here, there is only one shell, so the
# programs run in the background.

# `cargo new` creates the directory of the project. `cargo run` starts the program, and waits until it is ready.
# `cargo run --bin NAME` runs another program of the project to its end. `cargo run -- OPTIONS` passes options.
# `cargo run -q -- SUBCOMMAND` runs to its end.
cargo() {
    case "$1 $2" in
    new*) mkdir "$2" ;;
    "build --bins") ;;
    "run -q") "$PROGRAM" "${@:4}" ;;
    "run --bin") "${BINS:-$PROGRAM}-$3" ;;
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
raftctl() {
    if [[ $* = dev*" -- cargo run" ]]; then
        dev_cluster "${@:2:$#-4}"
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

# Writes the configuration files of chapter 2.
configure_nodes() {
    for n in 1 2 3; do
        sed "s/id = 1/id = $n/; s/7001\"$/700$n\"/; s/node1/node$n/" "$DOCS/tutorial/2/node1.toml" >node$n.toml
    done
}

# Starts these nodes of chapter 2.
start_nodes() {
    for n; do
        cargo run -- --config node$n.toml >/dev/null
    done
}

# Creates the directories of chapter 7.
prepare_machines() {
    raftctl certs new --cluster 1 --node={1,2,3}=127.0.0.1 >/dev/null
    mkdir machine{1,2,3} backups public
    cp certs/client/ca.pem public
    for n in 1 2 3; do
        cp -r certs/node-$n machine$n/certs
        sed "s/^node_id = 1/node_id = $n/; /address =/s/001/00$n/" \
            "$DOCS/tutorial/7/machine1/node.toml" >machine$n/node.toml
    done
}

# Starts these nodes of chapter 7.
start_machines() {
    for n; do
        cd machine$n
        cargo run -- --config node.toml >/dev/null
        cd ..
    done
}

# Creates the cluster of chapter 7, without jobs.
create_cluster() {
    prepare_machines
    start_machines 1 2 3
    raftctl --certs certs/operator init >created.txt
    raftctl --certs certs/operator health --wait 1m >healthy.txt
}

# `pkill -9 -f 'jobqueue --config node2'` kills node 2, and `pkill -9 jobqueue` all nodes of `raftctl dev`.
# This function kills only nodes of this test, not other programs with the same name.
pkill() {
    if [ "$2" = jobqueue ]; then
        kill "$1" $(cat /proc/"$dev"/task/*/children)
        return
    fi
    tr -dc 0-9 <<<"${*:2}" >killed
    local process
    process=$(<"process $(<killed)")
    kill "$1" "$process"
    while kill -0 "$process"; do sleep 0.01; done
}

# Restarts the node that was killed last.
restart() {
    cargo run -- --config "node$(<killed).toml" >/dev/null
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
trap 'kill -9 $(jobs -p); wait' EXIT
