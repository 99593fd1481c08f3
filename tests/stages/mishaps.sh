# shellcheck shell=bash
# the stored scripts of mishaps cost no more than with etcd

run() {
    use_etcd || skip mishaps "cannot download etcd's modules"
    check "stored mishaps" "${target:?}/debug/jepsen" mishaps --program "$ETCD_BIN" --real-etcd "$REAL_ETCD_BIN" \
        --lazy --no-shrink --jobs 5 --out "${logs:?}/runs" jepsen/mishaps/scripts/*
}
