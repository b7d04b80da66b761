name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { os: ubuntu-24.04, python: "3.14", command: .ci/run }
          # .ci/run goes on without Python 3.10, but this job does not.
          - { os: ubuntu-24.04, python: "3.10", command: make proof }
          # Many other slow tests need Linux, for example for /proc and /dev/full.
          - { os: macos-15, python: "3.15", command: make test interpreter demo }
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the history has the releases, and says which slow tests have a changed subject
      - uses: ./.github/actions/set-up
        with:
          python: ${{ matrix.python }}
      - run: ${{ matrix.command }}
        env:
          SINCE: ${{ github.event.pull_request.base.sha || !github.event.forced && github.event.before || '' }}
