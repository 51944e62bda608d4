#!/usr/bin/env bash
# Prints a library that contains the Rust blocks of the main guides, exactly as the pages show them.
# The package `docs` has many dependencies, so only a build with those of the README finds a missing one.
set -euo pipefail
cd "$(dirname "$0")/../../src/guides"

awk '
    function fail(problem) { print "as_shown.rs.in: " problem > "/dev/stderr"; failed = 1 }
    FILENAME ~ /\.md$/ {
        if ($2 == "code:") name = $3
        else if (/^```/) inside = $0 == "```rust" && !(name in blocks)
        # A plain build would skip a function with this attribute.
        else if (inside && $0 != "#[test]") blocks[name] = blocks[name] $0 "\n"
        next
    }
    $1 == "@show" || $1 == "@skip" {
        if (!($2 in blocks)) fail("no main guide shows " $2)
        listed[$2] = 1
        if ($1 == "@show") printf "%s", blocks[$2]
        next
    }
    { print }
    END {
        for (name in blocks) if (!(name in listed)) fail("add @show or @skip for " name)
        exit failed
    }
' {service,login,state-machine,reads,clients,retries,time,feed,shards}.md ../../tests/guides/as_shown.rs.in
