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
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          # Some stages build earlier releases from the history.
          fetch-depth: 0
      - name: Free disk space, because GitHub promises only 14 GB
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup /opt/hostedtoolcache/CodeQL
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with:
          go-version-file: tests/kube/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          # RocksDB, and the programs of other projects. The compiled crates exceed the size of GitHub's caches.
          path: |
            ~/.cache/quorate/*
            !~/.cache/quorate/target
          key: tools-${{ inputs.stages }}-${{ hashFiles('Cargo.lock', '.ci/*', '**/go.mod', 'tests/stages/**') }}
      - run: xargs .ci/as-root .ci/run <<<"$STAGES"
        env:
          STAGES: ${{ inputs.stages }}
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        if: failure()
        with:
          name: logs ${{ inputs.stages }}
          path: ~/.cache/quorate/target/test-logs
