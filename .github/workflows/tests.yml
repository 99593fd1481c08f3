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
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      - run: tests/run
        env:
          CARGO_INCREMENTAL: 0
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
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
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/first-answer
