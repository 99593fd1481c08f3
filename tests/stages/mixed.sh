# shellcheck shell=bash
# faults in clusters of etcd and Quorate: members are replaced in both directions, or Quorate is a learner

voters=('--workloads=register,set,txn,watch,kubernetes' '--nemeses=replace+kill,replace+partition,replace+pause,replace+snapshot')
learner=('--workloads=register,watch,kubernetes' '--nemeses=kill,partition,snapshot')

count() {
    local list=("${target:?}/debug/jepsen" matrix --list --program=etcd)
    { "${list[@]}" "${voters[@]}" && "${list[@]}" "${learner[@]}"; } | wc -l
}

run() {
    local jepsen=$target/debug/jepsen code=0
    use_etcd || skip mixed "cannot download etcd's modules"
    local common=(--real-etcd "$REAL_ETCD_BIN" --seconds 30 --rate 60 --jobs 3)
    jepsen_matrix "$jepsen" voters "${common[@]}" --mixed "$ETCD_BIN" "${voters[@]}" || code=1
    jepsen_matrix "$jepsen" learner "${common[@]}" --learner "$ETCD_BIN" "${learner[@]}" || code=1
    return $code
}
