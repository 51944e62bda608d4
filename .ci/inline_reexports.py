"""Usage: inline_reexports.py LIBRARY.json DEPENDENCY.json

Prints the rustdoc JSON of a library as if it defined the items of a dependency itself.

cargo-semver-checks does not follow a re-export into another crate. In the output, the dependency is like a
private module: an item has a public path only if the library re-exports it.
"""

import json
import sys

# The fields whose numbers are ids of items, and the fields with other numbers.
IDS = {"id", "items", "impls", "implementations", "fields", "variants", "tuple", "parent", "links"}
POSITIONS = {"begin", "end"}


def inline(library, dependency):
    def name(entry):
        return entry["kind"], *entry["path"]

    known = {name(entry): int(item) for item, entry in library["paths"].items()}
    offset = 1 + max(map(int, [*library["index"], *library["paths"]]))
    crate_offset = max(map(int, library["external_crates"]))

    def new_id(item):
        entry = dependency["paths"].get(str(item))
        return known.get(entry and name(entry), offset + int(item))

    def renumber(value, field=None):
        if isinstance(value, dict):
            return {key: renumber(it, field if field == "links" else key) for key, it in value.items()}
        if isinstance(value, list):
            return [renumber(it, field) for it in value]
        if type(value) is not int or field in POSITIONS:
            return value
        if field == "crate_id":
            # Crate 0 is the local one.
            return value and crate_offset + value
        if field not in IDS:
            sys.exit(f"rustdoc's JSON has a number in the unknown field {field}; update {__file__}")
        return new_id(value)

    dependency["index"][str(dependency["root"])]["inner"]["module"]["is_crate"] = False
    for table in "index", "paths":
        library[table].update({str(new_id(item)): renumber(it) for item, it in dependency[table].items()})
    for crate, entry in dependency["external_crates"].items():
        library["external_crates"][str(crate_offset + int(crate))] = entry
    return library


def read(path):
    with open(path, encoding="utf-8") as file:
        return json.load(file)


json.dump(inline(*map(read, sys.argv[1:])), sys.stdout)
