# The steps that run the files in `docs/deploy` on their platforms, and that compile for macOS.

debian_release=trixie
sandbox_packages=(systemd systemd-sysv dbus sudo curl iproute2 procps mount ca-certificates catatonit
    python3 python3-yaml docker.io docker-cli docker-buildx docker-compose containerd runc
    containernetworking-plugins iptables nftables conntrack etcd-server)
kubernetes_version=1.34.3
macos_target=aarch64-apple-darwin
# The compiler and the target's standard library must have the same version.
macos_rust_version=1.100.1

# Runs a program. If a signal ends `.ci/run`, it stops the program, and waits for its cleanup.
stoppable() {
    set -m
    "$@" </dev/null &
    background_jobs[stoppable]=$!
    set +m
    wait_for stoppable
}

# bootstrap_debian TARGET PACKAGES...: installs Debian into a directory or an archive.
bootstrap_debian() {
    # The mounts of an interrupted installation end with the namespace.
    stoppable unshare --mount mmdebstrap --quiet --mode=root --variant=apt --include="${*:2}" \
        "$debian_release" "$1" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"}
}

install_sandbox() {
    need_program mmdebstrap mmdebstrap
    bootstrap_debian "$1/system" "${sandbox_packages[@]}"
    bootstrap_debian "$1/slim.tar" passwd
    # A user namespace cannot create devices.
    tar --delete --file "$1/slim.tar" ./dev
    # The checks start the daemons that they need.
    rm -f "$1"/system/etc/systemd/system/{etcd,*.wants/{docker,containerd,etcd,apt-,dpkg-,fstrim,nftables}}*
    echo 'nameserver 127.0.0.1' >"$1/system/etc/resolv.conf"
    echo '127.0.0.1 localhost box m1 m2 m3' >"$1/system/etc/hosts"
    python3 -B .ci/platforms/user_ids.py "$1/system"
}

# Sets `debian` to a directory with the sandbox's root file system, and a base image.
need_sandbox() {
    python3 -B .ci/platforms/requirements.py
    local key
    key=$(cksum <<<"${sandbox_packages[*]}")
    debian=$cache/debian-$debian_release-${key%% *}
    cached "$debian" install_sandbox "$debian"
}

# check_platform NAME OPTIONS...: runs `platforms/check_NAME.py` in the sandbox.
check_platform() {
    if [ -z "${PLATFORM_PROGRAMS:-}" ]; then
        stoppable cargo build --quiet --locked --package example-app --package raftctl \
            --package raft-storage-file --features raft-storage-file/tool,example-app/s3
    fi
    stoppable python3 -B .ci/platforms/sandbox.py "check_$1.py" --scratch "$scratch" --debian "$debian" \
        --programs "${PLATFORM_PROGRAMS:-$CARGO_TARGET_DIR/debug}" "${@:2}"
}

step_systemd() {
    need_sandbox
    check_platform systemd --cgroup-v2
}

step_docker() {
    need_sandbox
    check_platform docker
}

step_kubernetes() {
    local PATH=$PATH
    need_sandbox
    need_conda_package kubernetes-server "$kubernetes_version" "kubernetes-client=$kubernetes_version" \
        coredns=1.8.4
    check_platform kubernetes --tools "$cache/kubernetes-server-$kubernetes_version/conda"
}

step_macos() {
    # The later steps keep the project's toolchain.
    local PATH=$PATH
    need_conda_package rust "$macos_rust_version" "rust-std-$macos_target=$macos_rust_version"
    local stub=$PWD/.ci/platforms/cc-stub suffix=${macos_target//-/_}
    local check=(env "CC_$suffix=$stub" "AR_$suffix=$stub" RUSTFLAGS="-D warnings"
        cargo check --quiet --workspace --all-features --locked --keep-going
        --target "$macos_target" --target-dir "$CARGO_TARGET_DIR/macos")
    # `--all-targets` omits the tests with `test = false`, and makes cargo ignore `--test`.
    stoppable "${check[@]}" --all-targets
    stoppable "${check[@]}" --test '*'
}
