name: tests
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          # The stage `upgrade` builds the last release from the history.
          fetch-depth: 0
      - uses: actions/cache@v4
        with:
          path: ~/.cache/quorate
          key: tools-${{ hashFiles('Cargo.lock', '.ci/*', '**/go.mod') }}
      # Not `.ci/run`, whose time limit a machine without caches would exceed.
      - run: tests/run
        env:
          CARGO_INCREMENTAL: 0
          FAULT_PARTS: 4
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
      - uses: actions/checkout@v4
      - name: Run the first command of the README
        run: |
          git config --global --add safe.directory "$PWD"
          server/run &
          until curl --silent --fail http://localhost:2379/health; do kill -0 $! && sleep 10 || exit 1; done
          kill $!
