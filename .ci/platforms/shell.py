"""Runs shell commands in the sandbox. An unexpected result raises `Failure`."""

import subprocess
import time
from pathlib import Path

STATE = Path("/state")
COMMAND_TIMEOUT_SECONDS = 300


class Failure(Exception):
    pass


def expect(holds: object, problem: str) -> None:
    if not holds:
        raise Failure(problem)


def attempt(command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Accepts any exit code. `stdout` includes the standard error."""
    return subprocess.run(
        ["bash", "-ec", command],
        input=stdin,
        errors="replace",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=COMMAND_TIMEOUT_SECONDS,
    )


def run(command: str, stdin: str = "") -> str:
    result = attempt(command, stdin)
    expect(result.returncode == 0, f"`{command}` exited with {result.returncode}:\n{result.stdout}")
    return result.stdout.strip()


def expect_output(command: str, expected: str) -> None:
    output = run(command)
    expect(output == expected, f"`{command}` printed `{output}` instead of `{expected}`")


def expect_refusal(command: str, reason: str) -> None:
    result = attempt(command)
    problem = f"`{command}` must fail with `{reason}`, but exited with {result.returncode}:\n{result.stdout}"
    expect(result.returncode != 0 and reason in result.stdout, problem)


def wait_for(command: str, seconds: int = 60) -> None:
    """Repeats the command until it succeeds."""
    deadline = time.monotonic() + seconds
    while (result := attempt(command)).returncode != 0:
        expect(time.monotonic() < deadline, f"`{command}` still fails after {seconds} s:\n{result.stdout}")
        time.sleep(0.5)


def start(name: str, command: str) -> subprocess.Popen[bytes]:
    """Starts a daemon, which ends with the sandbox at the latest."""
    with open(STATE / f"{name}.log", "a") as log:
        return subprocess.Popen(["bash", "-ec", command], stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
