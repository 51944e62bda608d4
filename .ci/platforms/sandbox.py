"""Runs a check in a disposable Debian system with its own namespaces, and without a link to any network.

The check starts in /project, a copy of the checkout, and keeps its other files in /state. All processes and
mounts end with it.
"""

import argparse
import ctypes
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path
from typing import NoReturn

import cgroups
from user_ids import ID_MAP, shift_owners

PROJECT = Path(__file__).resolve().parents[2]
PROGRAMS = ["example-app", "raftctl", "raft-storage"]
SIGNALS = {signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGCHLD}
CLONE_NEWNS = 0x0002_0000
CLONE_NEWUSER = 0x1000_0000
BOOT = """
cd /mnt
mount -t overlay -o lowerdir=debian/system,upperdir=upper,workdir=work,userxattr sandbox root
for directory in debian tools programs project state; do
    mkdir root/$directory
    mount --bind $directory root/$directory
done
exec sh project/.ci/platforms/enter_root.sh sh -ec '
    hostname box
    systemd-id128 new >/etc/machine-id
    ip link set lo up
    cd /project
    exec catatonit -- python3 -Bu ".ci/platforms/$CHECK"'
"""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("check", help="a script in this directory")
    parser.add_argument("--scratch", type=Path, required=True, help="a directory for temporary files")
    parser.add_argument("--debian", type=Path, required=True, help="the result of `need_sandbox`")
    parser.add_argument("--programs", type=Path, required=True, help="the directory with our programs")
    parser.add_argument("--tools", type=Path, help="a directory with further programs in `bin`")
    parser.add_argument("--cgroup-v2", action="store_true", help="mount cgroup v2 instead of v1")
    return parser.parse_args()


def copy_files(directory: Path, programs: Path) -> None:
    for name in ["upper", "work", "root", "debian", "tools", "programs", "state"]:
        (directory / name).mkdir()
    for name in PROGRAMS:
        if not (programs / name).is_file():
            sys.exit(f"{programs} has no {name}; build it, or unset PLATFORM_PROGRAMS")
        shutil.copy(programs / name, directory / "programs")
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=PROJECT, text=True).split("\0"):
        # The checks create their own certificates.
        if (PROJECT / name).is_file() and not name.startswith("certs/"):
            copy = directory / "project" / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(PROJECT / name, copy)
    shift_owners(str(directory))


def unshare(namespace: int) -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(namespace) != 0:
        raise OSError(f"cannot create a namespace: {os.strerror(ctypes.get_errno())}")


def mount_files(directory: Path, options: argparse.Namespace) -> None:
    """Shows the files in a private /mnt, because the sandbox's users cannot enter root's directories."""
    unshare(CLONE_NEWNS)
    subprocess.check_call(["mount", "--make-rprivate", "/"])
    for name, source in [("debian", options.debian), ("tools", options.tools)]:
        if source:
            subprocess.check_call(["mount", "--bind", "--read-only", source, directory / name])
    subprocess.check_call(["mount", "--rbind", directory, "/mnt"])


def boot(directory: Path, groups: list[Path], options: argparse.Namespace) -> NoReturn:
    environment = {
        "CHECK": options.check,
        "CGROUP_V1": "" if options.cgroup_v2 else " ".join(cgroups.current()),
        "HOME": "/root",
        "PATH": "/usr/sbin:/usr/bin:/sbin:/bin:/programs:/tools/bin",
    }
    os.setsid()
    for group in groups:
        (group / "cgroup.procs").write_text("0")
    mount_files(directory, options)
    unshare(CLONE_NEWUSER)
    # Only the parent may map the user ids.
    os.kill(os.getpid(), signal.SIGSTOP)
    os.setgroups([])
    os.setgid(0)
    os.setuid(0)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
    command = "setpriv --pdeathsig KILL unshare --mount --net --pid --ipc --uts --cgroup --kill-child sh -ec"
    os.execvpe("setpriv", [*command.split(), BOOT], environment)


def supervise(child: int) -> bool:
    """Returns whether the check has passed."""
    if not os.WIFSTOPPED(os.waitpid(child, os.WUNTRACED)[1]):
        return False
    try:
        for name in ["uid_map", "gid_map"]:
            Path(f"/proc/{child}/{name}").write_text(ID_MAP)
        os.kill(child, signal.SIGCONT)
        while signal.sigwait(SIGNALS) == signal.SIGCHLD:
            if os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                break
    finally:
        # The group includes process 1 of the sandbox, whose end kills all others.
        os.killpg(child, signal.SIGKILL)
    return os.waitpid(child, 0)[1] == 0


def main() -> None:
    options = parse_options()
    os.umask(0o022)
    # Only `supervise` receives signals, so none interrupts the cleanup.
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    with tempfile.TemporaryDirectory(dir=options.scratch) as directory, cgroups.delegated() as groups:
        copy_files(Path(directory), options.programs)
        child = os.fork()
        if child == 0:
            try:
                boot(Path(directory), groups, options)
            except Exception:
                traceback.print_exc()
            os._exit(1)
        sys.exit(0 if supervise(child) else 1)


if __name__ == "__main__":
    main()
