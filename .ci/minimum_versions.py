"""Checks that the declared minimum versions of Rust and of each dependency are the versions that CI tests."""

import subprocess
import sys
import tomllib
from pathlib import Path


def read(path):
    return tomllib.loads(Path(path).read_text())


workspace = read("Cargo.toml")["workspace"]
packages = read("Cargo.lock")["package"]
errors = []

# The lock file can hold several versions of a crate. Only those that our own packages use count.
locked = {}
for package in packages:
    if "source" not in package:
        for dependency in package.get("dependencies", []):
            name, *rest = dependency.split()
            version = rest[0] if rest else next(it["version"] for it in packages if it["name"] == name)
            locked.setdefault(name, set()).add(version.partition("+")[0])

for name, entry in workspace["dependencies"].items():
    entry = {"version": entry} if isinstance(entry, str) else entry
    versions = locked.get(entry.get("package", name), set())
    if "path" in entry:
        exact = f"={workspace['package']['version']}"
        if entry.get("version") != exact:
            errors.append(f"Cargo.toml must require {name} {exact}, because our crates share hidden items")
    # This also refuses `~`, `=` and `<`, which would keep users from newer versions.
    elif versions != {entry.get("version")}:
        tested = ", ".join(sorted(versions)) or "no version of it"
        errors.append(f"Cargo.toml requires {name} {entry.get('version')}, but Cargo.lock uses {tested}")

for member in workspace["members"]:
    manifest = read(f"{member}/Cargo.toml")
    if manifest["package"].get("rust-version") != {"workspace": True}:
        errors.append(f"{member}/Cargo.toml must inherit rust-version from the workspace")
    for table in [manifest, *manifest.get("target", {}).values()]:
        for kind in ["dependencies", "dev-dependencies", "build-dependencies"]:
            for name, entry in table.get(kind, {}).items():
                if isinstance(entry, str) or "version" in entry:
                    errors.append(f"{member}/Cargo.toml must inherit {name} from the workspace")

declared = workspace["package"]["rust-version"]
toolchain = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
if not f"{toolchain}.".startswith(f"{declared}."):
    errors.append(f"Cargo.toml has rust-version {declared}, but the toolchain is {toolchain}")

sys.exit("\n".join(errors) or 0)
