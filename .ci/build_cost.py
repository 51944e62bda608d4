"""Measures what an application pays to compile the framework, with the examples of `raft-service`.

    build_cost.py lines             counts the lines of LLVM IR, and fails if a program exceeds its limit
    build_cost.py functions NAME    lists the functions with the most lines in one program
    build_cost.py rebuild [CLONE]   measures the CPU time of a rebuild, with this or another clone
"""

import collections
import json
import re
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
EXAMPLES = ROOT / "raft-net-http/service/examples"
BASELINE = "plain_map"
# About 1 % above the present counts. They depend on the toolchain, but not on the machine's speed.
LINES_MAX = {"map": 201_000, "sharded_map": 368_000}
ROUNDS = 3


def libraries() -> list[str]:
    """Builds the libraries with the features of the tests, and returns the options with which rustc finds them."""
    command = ["cargo", "build", "--quiet", "--workspace", "--example", BASELINE, "--message-format=json"]
    messages = map(json.loads, subprocess.check_output(command, cwd=ROOT, text=True).splitlines())
    # A build script has its own serde, with fewer features.
    built = sorted((it for it in messages if "filenames" in it), key=lambda it: len(it["features"]))
    files = {it["target"]["name"]: it["filenames"][0] for it in built}
    options = [f"--extern={name}={files[name]}" for name in ["actix_web", "raft_service", "serde"]]
    # Each crate has a directory of its own.
    directories = {Path(file).parent for it in built for file in it["filenames"]}
    return [*options, *(f"-Ldependency={it}" for it in sorted(directories))]


def lines_per_function(program: str, options: list[str]) -> collections.Counter[str]:
    """Counts what rustc hands to LLVM when it optimizes the program, but not the libraries."""
    lines: collections.Counter[str] = collections.Counter()
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory, "program.ll")
        flags = ["--edition=2024", "-Copt-level=3", "-Ccodegen-units=1", "-Cno-prepopulate-passes"]
        source = EXAMPLES / f"{program}.rs"
        subprocess.run(["rustc", source, *flags, *options, f"--emit=llvm-ir={output}"], cwd=ROOT, check=True)
        name, comment = None, ""
        for line in output.read_text().splitlines():
            if line.startswith("define "):
                name = comment
            elif line == "}":
                name = None
            elif name is not None:
                lines[name] += bool(re.match(r"  [^ ;]", line))
            elif line.startswith("; ") and not line.startswith("; Function Attrs"):
                comment = line[2:]
    return lines


def check_lines() -> None:
    options = libraries()
    counts = {program: lines_per_function(program, options).total() for program in [BASELINE, *LINES_MAX]}
    for program, count in counts.items():
        print(f"    {program:12} {count:8,} lines, {count / counts[BASELINE]:.2f} times {BASELINE}")
    for program, limit in LINES_MAX.items():
        if counts[program] > limit:
            sys.exit(
                f"{program} generates {counts[program]:,} lines, but the limit is {limit:,}; find the new "
                f"code with `python3 .ci/build_cost.py functions {program}`, and make it non-generic"
            )
        if counts[program] < 0.8 * limit:
            sys.exit(f"{program} generates only {counts[program]:,} lines; lower its limit in {__file__}")


def list_functions(program: str) -> None:
    for name, count in lines_per_function(program, libraries()).most_common():
        print(f"{count:7} {name}")


def cpu_seconds(command: list[str], directory: Path) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, cwd=directory, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure_rebuilds(clone: Path) -> None:
    """Builds the programs as a project outside the workspace, with the default profiles of cargo."""
    programs = [BASELINE, *LINES_MAX]
    project = Path(tempfile.mkdtemp(prefix="build-cost-"))
    try:
        sources = shutil.copytree(EXAMPLES, project / "src/bin")
        shutil.copy(clone / "Cargo.lock", project)
        shutil.copy(clone / "rust-toolchain.toml", project)
        (project / "Cargo.toml").write_text(
            '[package]\nname = "maps"\nedition = "2024"\n\n[dependencies]\n'
            'actix-web = { version = "4", default-features = false, features = ["macros"] }\n'
            f"raft-service = {{ path = {json.dumps(str(clone / 'raft-net-http/service'))} }}\n"
            'serde = { version = "1", features = ["derive"] }\n'
        )
        for profile in ["dev", "release"]:
            seconds: dict[str, list[float]] = {program: [] for program in programs}
            # The first round also builds the dependencies, and does not count.
            for number in range(ROUNDS + 1):
                for program in programs:
                    text = (EXAMPLES / f"{program}.rs").read_text()
                    edited = text.replace("insert(key, value)", f'insert(key + "{number}", value)')
                    assert edited != text, f"{program} has no line to edit"
                    (sources / f"{program}.rs").write_text(edited)
                    command = ["cargo", "build", "--quiet", "--profile", profile, "--bin", program]
                    seconds[program].append(cpu_seconds(command, project))
            medians = {program: statistics.median(times[1:]) for program, times in seconds.items()}
            for program, median in medians.items():
                ratio = median / medians[BASELINE]
                print(f"{profile:8} {program:12} {median:6.1f} CPU s, {ratio:.1f} times {BASELINE}", flush=True)
    finally:
        shutil.rmtree(project)


match sys.argv[1:]:
    case ["lines"]:
        check_lines()
    case ["functions", program]:
        list_functions(program)
    case ["rebuild", *clone] if len(clone) < 2:
        measure_rebuilds(Path(*clone).resolve() if clone else ROOT)
    case _:
        sys.exit(__doc__)
