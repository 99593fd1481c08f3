# shellcheck shell=bash
# clippy on all three programs for arm64, and on etcdctl for macOS and Windows
#
# It compiles no C and links nothing. `server/packaging/release` builds the programs for arm64, and `check` beside it runs them.

# clippy_for TARGET FLAG...
clippy_for() {
    local system=$1 library ring options=(--config 'profile.dev.package."*".opt-level=0')
    shift
    ring=$(cargo pkgid ring | sed 's/.*@/ring_core_/; s/[.]/_/g')_
    # These settings replace the build scripts that would need the target's C compiler.
    for library in "$ring" jemalloc lz4 zstd; do
        options+=(--config "target.$system.$library.rustc-link-lib=[]")
    done
    cargo clippy --keep-going --locked --quiet -Z build-std=std --target "$system" "${options[@]}" "$@" -- -D warnings \
        -A clippy::large_enum_variant # The sizes of types differ by system.
}

run() {
    # cargo checks the standard library from its source, so one package serves all targets.
    local toolchain=${tools_dir:?}/rust-${rust_version:?}-with-source package
    [ -x "$toolchain/bin/cargo" ] ||
        from_conda_forge "$toolchain" {rust,rust-src,"rust-std-$(uname -m)-unknown-linux-gnu"}="$rust_version" --no-deps ||
        skip "other targets" "micromamba cannot install the source of Rust $rust_version"
    export PATH=$toolchain/bin:$PATH RUSTC_BOOTSTRAP=1 CARGO_TARGET_DIR=${target:?}/cross CARGO_INCREMENTAL=0
    # RocksDB's header needs no C library.
    export BINDGEN_EXTRA_CLANG_ARGS=-ffreestanding
    check Windows clippy_for x86_64-pc-windows-msvc --package etcdctl
    check macOS clippy_for aarch64-apple-darwin --package etcdctl
    # Each package alone, as `cargo install` builds it: the others add features to its dependencies.
    for package in server etcdctl etcdutl; do
        check "arm64: $package" clippy_for aarch64-unknown-linux-gnu --package "$package"
    done
}
