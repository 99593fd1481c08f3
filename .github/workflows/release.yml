name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  tests:
    uses: ./.github/workflows/nightly.yml
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
      - name: Check that the tag names the version
        run: test "$GITHUB_REF_NAME" = "v$(server/packaging/version | tr '~' -)"
      - run: sudo apt-get update && sudo apt-get install -y cpio debian-archive-keyring jq mmdebstrap qemu-user rpm umoci
      - run: .ci/as-root server/packaging/release
      - run: .ci/as-root server/packaging/check target/dist
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: dist
          path: target/dist
  # Only this job may write, and it runs no code of the project. A maintainer publishes the draft.
  draft:
    needs: [tests, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: dist
          path: dist
      - name: Sign the files, and record their provenance
        uses: actions/attest-build-provenance@96278af6caaf10aea03fd8d33a09a777ca52d62f # v3.2.0
        with:
          subject-path: dist/*
      - name: Make the draft
        run: |
          flags=(--repo "$GITHUB_REPOSITORY" --draft --verify-tag)
          [[ $GITHUB_REF_NAME != *-* ]] || flags+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" dist/*
        env:
          GH_TOKEN: ${{ github.token }}
