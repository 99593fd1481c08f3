# shellcheck shell=bash
# each workload of jepsen and each kind of fault, for a short time

count() { "${target:?}/debug/jepsen" matrix --short --list --program=etcd | wc -l; }

run() { jepsen_matrix "${target:?}/debug/jepsen" short --short --parts "$FAULT_PARTS" --jobs 3 --program "$ETCD_BIN"; }
