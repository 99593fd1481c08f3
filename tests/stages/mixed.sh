# shellcheck shell=bash
# faults in clusters of etcd and Quorate: members are replaced in both directions, or Quorate is a learner

run() {
    local jepsen=${target:?}/debug/jepsen code=0
    use_etcd || skip mixed "cannot download etcd's modules"
    local common=(--real-etcd "$REAL_ETCD_BIN" --seconds 30 --rate 60 --jobs 3)
    jepsen_matrix "$jepsen" voters "${common[@]}" --mixed "$ETCD_BIN" --workloads register,set,txn,watch,kubernetes \
        --nemeses replace+kill,replace+partition,replace+pause,replace+snapshot || code=1
    jepsen_matrix "$jepsen" learner "${common[@]}" --learner "$ETCD_BIN" --workloads register,watch,kubernetes \
        --nemeses kill,partition,snapshot || code=1
    return $code
}
