"""Runs the stages of a check in order, and stops at the first wrong result."""

import os
import sys
import time
from collections.abc import Callable
from subprocess import TimeoutExpired

from shell import Failure, attempt, expect_output


def run_stages(stages: list[Callable[[], None]], diagnosis: str) -> None:
    """`diagnosis` is a command that prints the logs after a failure, before the sandbox discards them."""
    if "CGROUP_V1" not in os.environ:
        sys.exit("this check changes the system, and needs the sandbox; start it with .ci/run")
    expect_output("ip route", "")
    for stage in stages:
        name = stage.__name__.replace("_", " ")
        began = time.monotonic()
        try:
            stage()
        except (Failure, TimeoutExpired) as failure:
            print(attempt(f"set +e; tail -n 5 /state/*.log; {diagnosis}").stdout)
            sys.exit(f"    FAILED: {name}: {failure}")
        print(f"    {name}: {time.monotonic() - began:.0f} s")
    print(f"{len(stages)} passed, 0 failed")
