name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  every-test:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the wheels of earlier releases are built from their commits
      - uses: ./.github/actions/set-up
        with:
          python: "3.14"
      - run: .ci/run nightly
        env:
          WORKERS: "4"
