"""Reads commands from the book, so that the checks run what a user would copy."""

import re
from pathlib import Path

from shell import expect

DEPLOY = Path("docs/src/operations/deploy.md")
KUBERNETES = Path("docs/src/operations/kubernetes.md")


def commands(heading: str, page: Path = DEPLOY) -> list[str]:
    """Returns the commands in the `console` blocks between this heading and the next one."""
    section = page.read_text().partition(f"# {heading}\n")[2].partition("\n##")[0]
    found = re.findall(r"^ *\$ (.*)", section.replace("\\\n", ""), re.MULTILINE)
    expect(found, f"{page} has no commands under `{heading}`")
    return found
