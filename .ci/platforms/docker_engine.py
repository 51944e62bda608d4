"""Starts Docker, with local replacements for the base images of the Dockerfile."""

import re
import subprocess
from pathlib import Path

from shell import expect, run, start, wait_for

HOST = "10.1.0.1"


def start_docker(options: str = "") -> subprocess.Popen[bytes]:
    # Both ends of the link are in the sandbox.
    run(f"""
        ip link add lan type veth peer lan-end
        ip address add {HOST}/24 dev lan
        ip link set lan up
        ip link set lan-end up
        echo 'nameserver {HOST}' >/etc/resolv.conf""")
    # Without `--dns`, Docker falls back to public name servers.
    daemon = start("docker", f"exec dockerd --data-root /state/docker --dns {HOST} {options}")
    wait_for("docker info")
    create_base_images()
    return daemon


def create_base_images() -> None:
    """The images must name the project's toolchain, and the release of Debian that replaces them."""
    release = run(". /etc/os-release; echo $VERSION_CODENAME")
    version = re.findall(r'channel = "(\d+\.\d+)', Path("rust-toolchain.toml").read_text())[0]
    rust, debian = f"rust:{version}-slim-{release}", f"debian:{release}-slim"
    named = re.findall(r"^FROM (\S+)", Path("docs/deploy/Dockerfile").read_text(), re.MULTILINE)
    expect(named == [rust, debian], f"the Dockerfile must use {rust} and {debian}, but uses {named}")
    run(f"""
        docker import /debian/slim.tar {debian}
        install -D .ci/platforms/cargo-stub /state/rust/usr/bin/cargo
        cp -r --parents /programs /etc/ssl/certs/ca-certificates.crt /state/rust""")
    run(f"docker build --tag {rust} --file - /state/rust", stdin=f"FROM {debian}\nCOPY . /\n")
