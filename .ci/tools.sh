# Installs the tools that the steps need. All clones share a cache, whose entries are named by version.

cache=${XDG_CACHE_HOME:-$HOME/.cache}/raft-actor
python_packages=(etcd3gw==2.8.0 tooz==9.2.0 etcd3-py==0.1.6 'patroni[etcd3]==4.1.6' 'psycopg[binary]')
openapi_packages=(httpx-sse==0.4.3 openapi-python-client==0.29.1 schemathesis==4.32.5)
# openapi-typescript supports only TypeScript 5.
node_packages=(openapi-typescript@7.13.0 typescript@5.9.3 express@5.3.0 compression@1.8.2 http-proxy-middleware@4.2.3)

# cached DIRECTORY COMMAND...: fills the directory with the command, unless an earlier run has completed it.
cached() {
    mkdir -p "${1%/*}"
    {
        flock 9
        [ ! -e "$1/complete" ] || return 0
        rm -rf "$1"
        mkdir "$1"
        "${@:2}"
        touch "$1/complete"
    } 9>"$1.lock"
}

# Runs cargo for a one-off build, with the settings that compile fastest.
cargo_once() {
    CARGO_TARGET_DIR=$scratch/target CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 nice cargo "$@"
}

need_mdbook() {
    need_conda_package mdbook 0.5.2
}

# need_program PROGRAM PACKAGES...: installs the Debian packages if the program is missing.
need_program() {
    ! PATH=$PATH:/usr/sbin command -v "$1" >/dev/null || return 0
    [ "$EUID" -eq 0 ] && command -v apt-get >/dev/null || fail "$1 is missing; on Debian, install: ${*:2}"
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qqy --no-install-recommends "${@:2}" >/dev/null
}

# need_python PACKAGES...: sets `PYTHON` to an interpreter that has these packages.
need_python() {
    local key
    key=$({ python3 -VV; echo "$*"; } | cksum)
    local root=$cache/python-${key%% *}
    export PYTHON=$root/bin/python
    cached "$root" install_python "$root" "$@"
}

install_python() {
    python3 -m venv "$1"
    "$PYTHON" -m pip install --quiet --disable-pip-version-check "${@:2}"
}

need_etcd_clients() {
    need_python "${python_packages[@]}"
}

# Debian's Node.js is too old, so this installs none.
need_node() {
    local version
    version=$(node --version 2>/dev/null) || fail "node is missing; install Node.js 26 or later"
    version=${version#v}
    [ "${version%%.*}" -ge 26 ] || fail "node has version $version; install Node.js 26 or later"
}

# Puts the generators, `tsc` and `schemathesis` on the path.
need_openapi_tools() {
    need_python "${openapi_packages[@]}"
    need_node
    local root
    root=$cache/npm-$(cksum <<<"${node_packages[*]}" | cut -d' ' -f1)
    cached "$root" npm install --silent --no-audit --no-fund --prefix "$root" "${node_packages[@]}"
    PATH=${PYTHON%/*}:$root/node_modules/.bin:$PATH
    export NODE_PATH=$root/node_modules
}

# need_conda_package NAME VERSION OTHERS...: puts the programs of packages from conda-forge on the path.
need_conda_package() {
    local root=$cache/$1-$2
    PATH=$root/conda/bin:$PATH
    [ -e "$root/complete" ] || command -v micromamba >/dev/null || fail "micromamba is missing; install it"
    cached "$root" micromamba create --quiet --yes --prefix "$root/conda" \
        --override-channels --channel conda-forge "$1=$2" "${@:3}"
}

# Sets `RCLONE` to a program that has `serve s3`. That of Debian 12 is too old.
need_rclone() {
    need_conda_package rclone 1.73.3
    RCLONE=$(command -v rclone)
    export RCLONE
}

need_nextest() {
    need_conda_package cargo-nextest 0.9.132
}

need_deny() {
    need_conda_package cargo-deny 0.19.0
}
