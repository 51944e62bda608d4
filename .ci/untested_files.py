"""Fails if a file that standard input names is in none of the test executables in a log of cargo's JSON messages."""

import json
import os
import sys
from pathlib import Path

compiled = set()
for line in Path(sys.argv[1]).read_text().splitlines():
    message = json.loads(line)
    if message.get("executable") and message["profile"]["test"]:
        # rustc lists each source file as a Makefile target without prerequisites.
        rules = Path(message["executable"] + ".d").read_text().splitlines()
        compiled.update(os.path.relpath(rule[:-1]) for rule in rules if rule.endswith(":"))

errors = [
    f"{file} has tests that no step runs; add it to a default test target, or to the target `slow`"
    for file in sys.stdin.read().splitlines()
    if file not in compiled
]
sys.exit("\n".join(errors) or 0)
