# shellcheck shell=bash
# no operation's CPU time or memory grows faster than its result, on an optimized server

run() {
    server/build etcd
    # Only the server is measured, so the client needs no optimization.
    ETCD_BIN=${UNDER_TEST:-${target:?}/release/etcd} check "growth of each operation" "$target/debug/side-by-side" --growth --scale 10
}
