name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      long_share:
        description: The share of the long tests; empty for the share of the commit

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # Several hosts need root and namespaces, and .ci/run installs the packages of Debian.
    container:
      image: python:3.15-bookworm
      options: --privileged --init --shm-size 4g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # Tests run earlier releases, and the number of commits selects the long tests.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Let root read the history of the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
        env:
          LONG_SHARE: ${{ inputs.long_share }}
