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
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          # Some stages build earlier releases from the history.
          fetch-depth: 0
      - uses: actions/setup-go@40f1582b2485089dde7abd97c1529aa768e1baff # v5.6.0
        with:
          go-version-file: tests/kube/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
      - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
        with:
          # RocksDB, and the programs of other projects. The compiled crates exceed the size of GitHub's caches.
          path: |
            ~/.cache/quorate/*
            !~/.cache/quorate/target
          key: tools-${{ inputs.stages }}-${{ hashFiles('Cargo.lock', '.ci/*', '**/go.mod', 'tests/stages/**') }}
      - run: xargs .ci/as-root .ci/run <<<"$STAGES"
        env:
          STAGES: ${{ inputs.stages }}
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        if: failure()
        with:
          name: logs ${{ inputs.stages }}
          path: ~/.cache/quorate/target/test-logs
