# For each change: `make check test-heavy`, and the suites whose result depends on no clock.
# The suites with real servers run in nightly.yml.
name: check
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803  # v6.1.0
        with:
          fetch-depth: 0            # tools/line_length.py compares with an earlier commit
          persist-credentials: false
      - uses: actions/setup-python@e797f83bcb11b83ae66e0230d6156d7c80228e7c  # v6.0.0
        with:
          python-version: "3.15"
      - name: Update the package lists, from which make downloads nats-server
        run: sudo apt-get update
      - name: Run the checks and tests, except the few that need root
        run: make nats-server check test-heavy

  deterministic:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        suite: [docs, mutants, properties, sim, sim-agents, sim-cases]
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803  # v6.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@e797f83bcb11b83ae66e0230d6156d7c80228e7c  # v6.0.0
        with:
          python-version: "3.15"
      - name: Update the package lists, from which make downloads nats-server
        run: sudo apt-get update
      - run: make nats-server ${{ matrix.suite }} MARKS="not long"
