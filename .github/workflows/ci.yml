# Calls `.ci/run`, which installs its own tools. actionlint accepts this file, but it has not run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # `.ci/run` installs Debian's packages as root. Some tests mount a tmpfs, or create network namespaces.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - run: apt-get update -qq && apt-get install -qqy --no-install-recommends python3-venv
      - uses: actions/checkout@v4
        with:
          # The checks of compatibility build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run
