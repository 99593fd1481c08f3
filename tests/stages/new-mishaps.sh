# shellcheck shell=bash
# random mishaps for 45 minutes, on optimized programs and on etcd

run() {
    use_etcd || skip new-mishaps "cannot download etcd's modules"
    server/build etcd etcdutl
    # Without --seed, each night has new seeds, also on the same commit.
    check "random mishaps" "${target:?}/debug/jepsen" mishaps --program "${UNDER_TEST:-$target/release/etcd}" \
        --real-etcd "$REAL_ETCD_BIN" --minutes 45 --out "${logs:?}/runs"
}
