# Runs a tier or stages of `tests/run` with everything that they need. A skipped test fails the job.
name: stages
on:
  workflow_call:
    inputs:
      stages:
        description: The arguments of tests/run
        type: string
        required: true
permissions:
  contents: read
jobs:
  run:
    name: ${{ inputs.stages }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # Some stages build earlier releases from the history.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/kube/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v4
        with:
          # RocksDB, and the programs of other projects. The compiled crates exceed the size of GitHub's caches.
          path: |
            ~/.cache/quorate/*
            !~/.cache/quorate/target
          key: tools-${{ inputs.stages }}-${{ hashFiles('Cargo.lock', '.ci/*', '**/go.mod', 'tests/stages/**') }}
      - run: xargs .ci/as-root .ci/run <<<"$STAGES"
        env:
          STAGES: ${{ inputs.stages }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs ${{ inputs.stages }}
          path: ~/.cache/quorate/target/test-logs
