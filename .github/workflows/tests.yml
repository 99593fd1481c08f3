name: tests
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
jobs:
  # The README's test command, as a user who is not root. Its summary counts the tests that it leaves to the job `ci`.
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
      - run: tests/run
        env:
          CARGO_INCREMENTAL: 0
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        if: failure()
        with:
          name: logs-quick
          path: target/test-logs
  ci:
    uses: ./.github/workflows/stages.yml
    with:
      stages: ci
  advisories:
    uses: ./.github/workflows/stages.yml
    with:
      stages: advisories
  fresh-machine:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        image: ["debian:12", "ubuntu:24.04", "fedora:latest"]
    container: ${{ matrix.image }}
    steps:
      - run: dnf install -y git || { apt-get update && apt-get install -y git; }
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/first-answer
