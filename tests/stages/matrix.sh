# shellcheck shell=bash
# each workload of jepsen and each kind of fault, for a short time

run() { jepsen_matrix "${target:?}/debug/jepsen" short --short --parts "$FAULT_PARTS" --jobs 3 --program "$ETCD_BIN"; }
