"""Maps the sandbox's users to unprivileged users of the host, so the kernel refuses them global settings.

`user_ids.py DIRECTORY` gives a root file system to these users.
"""

import os
import stat
import sys

ROOT_ID = 100_000
ID_MAP = f"0 {ROOT_ID} 65536"


def shift_owner(path: str) -> None:
    old = os.lstat(path)
    # A file with hard links appears several times.
    if old.st_uid >= ROOT_ID:
        return
    os.lchown(path, old.st_uid + ROOT_ID, old.st_gid + ROOT_ID)
    # `chown` clears the setuid bit.
    if not stat.S_ISLNK(old.st_mode):
        os.chmod(path, stat.S_IMODE(old.st_mode))


def shift_owners(root: str) -> None:
    shift_owner(root)
    for parent, directories, files in os.walk(root):
        for name in directories + files:
            shift_owner(os.path.join(parent, name))


if __name__ == "__main__":
    shift_owners(sys.argv[1])
