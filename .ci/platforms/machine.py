"""Containers that boot systemd, at the addresses in `node.toml`.

They use `unshare`, because `systemd-nspawn` cannot mount /proc in the sandbox's user namespace.
"""

import shlex
import subprocess

from shell import STATE, attempt, run, start, wait_for

SHARE = STATE / "share"


def create_network() -> None:
    run("ip link add lan type bridge; ip address add 10.0.0.100/24 dev lan; ip link set lan up")
    SHARE.mkdir()


class Machine:
    process: subprocess.Popen[bytes]
    init_pid: int

    def __init__(self, number: int) -> None:
        self.number = number
        self.name = f"m{number}"
        self.directory = STATE / self.name
        self.root = self.directory / "root"

    def create(self) -> None:
        run(f"""
            ip netns add {self.name}
            ip link add {self.name} type veth peer eth0 netns {self.name}
            ip link set {self.name} master lan up
            nsenter --net=/run/netns/{self.name} sh -ec '
                ip address add 10.0.0.{self.number}/24 dev eth0; ip link set eth0 up; ip link set lo up'
            mkdir -p {self.directory}/{{upper,work,root,disk}}
            cd {self.directory}
            mount -t overlay -o lowerdir=/debian/system,upperdir=upper,workdir=work,userxattr machine root
            mount --mkdir --bind {SHARE} root/mnt/backups
            mount --mkdir --bind disk root/var/lib/raft
            systemd-id128 new >root/etc/machine-id
            echo {self.name} >root/etc/hostname""")

    def boot(self) -> None:
        # With a read-only /sys, systemd expects no udev.
        script = f"""
            cgroup=$(mktemp -d -p /sys/fs/cgroup)
            chmod 755 $cgroup
            echo 0 >$cgroup/cgroup.procs
            cd {self.directory}
            exec nsenter --net=/run/netns/{self.name} unshare --mount --pid --ipc --uts --cgroup --fork \
                sh /project/.ci/platforms/enter_root.sh \
                sh -ec 'mount -o remount,bind,ro /sys; exec env -i container=sandbox /sbin/init'"""
        self.process = start(self.name, script)
        find_init = f"pgrep --parent {self.process.pid} --exact systemd"
        wait_for(find_init)
        self.init_pid = int(run(find_init))
        wait_for(self.command("systemctl is-active multi-user.target"))

    def power_off(self) -> None:
        # The shutdown can kill the command.
        attempt(self.command("systemctl poweroff"))
        self.process.wait(60)

    def kill(self) -> None:
        run(f"kill -KILL {self.init_pid}")
        self.process.wait(60)

    def command(self, script: str) -> str:
        """Returns a command that runs the script on this machine."""
        enter = f"nsenter --target {self.init_pid} --mount --pid --net --uts --ipc"
        return f"{enter} env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin sh -ec {shlex.quote(script)}"

    def run(self, script: str) -> str:
        return run(self.command(script))
