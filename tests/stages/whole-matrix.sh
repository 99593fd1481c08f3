# shellcheck shell=bash
# each workload of jepsen under each kind of fault, on optimized programs

count() { "${target:?}/debug/jepsen" matrix --list --program=etcd | wc -l; }

run() {
    server/build etcd
    local server=${UNDER_TEST:-${target:?}/release/etcd}
    jepsen_matrix "$target/debug/jepsen" whole --seconds 30 --rate 60 --jobs 6 --program "$server"
}
