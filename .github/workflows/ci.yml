name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - python: "3.11"
            command: .ci/run
          # The oldest dependencies and the earlier releases predate the newest Python.
          - python: "3.15"
            command: make test demo
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - name: Install the programs that tests use
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends etcd-server etcd-client nginx-light prometheus
      - run: ${{ matrix.command }}
