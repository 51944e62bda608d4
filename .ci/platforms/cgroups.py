"""Gives the sandbox its own cgroups. They are children of this process's cgroups, so they keep its limits."""

import errno
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from user_ids import ROOT_ID


def current() -> dict[str, str]:
    """Returns this process's cgroup in each hierarchy. The name of the v2 hierarchy is empty."""
    return dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())


@contextmanager
def delegated() -> Iterator[list[Path]]:
    with ExitStack() as cleanup:
        groups = []
        for hierarchy, path in current().items():
            parent = Path("/sys/fs/cgroup", hierarchy.removeprefix("name=") or "unified", path.lstrip("/"))
            group = parent / f"raft-sandbox-{os.getpid()}"
            group.mkdir()
            cleanup.callback(remove, group)
            # A new cpuset is empty, and accepts no process.
            if hierarchy == "cpuset":
                for name in ["cpuset.cpus", "cpuset.mems"]:
                    (group / name).write_text((parent / name).read_text())
            for file in [group, *group.glob("cgroup.*"), *group.glob("tasks")]:
                os.chown(file, ROOT_ID, ROOT_ID)
            groups.append(group)
        yield groups


def remove(group: Path) -> None:
    """Waits until the killed processes have left the group and its descendants."""
    deadline = time.monotonic() + 60
    while group.exists():
        try:
            for path, _, _ in os.walk(group, topdown=False):
                os.rmdir(path)
        except OSError as error:
            if error.errno not in (errno.EBUSY, errno.ENOENT) or time.monotonic() > deadline:
                raise
            time.sleep(0.1)
