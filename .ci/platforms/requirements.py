"""Fails with the reason if this machine cannot run the sandbox."""

import os
import platform
import subprocess
import sys


def missing_requirement() -> str | None:
    if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
        return "x86-64 Linux; use another machine"
    if os.geteuid() != 0:
        return "root; run it with sudo"
    if not os.access("/sys/fs/cgroup/unified/cgroup.procs", os.W_OK):
        return (
            "writable hybrid cgroups, with v2 in /sys/fs/cgroup/unified; "
            "use a machine that boots with systemd.unified_cgroup_hierarchy=0"
        )
    probe = subprocess.run(["unshare", "--mount", "unshare", "--user", "--net", "true"], capture_output=True)
    if probe.returncode != 0:
        return f"user, mount and network namespaces; enable them ({probe.stderr.decode().strip()})"
    return None


if __name__ == "__main__":
    if requirement := missing_requirement():
        sys.exit(f"this step needs {requirement}")
