# shellcheck shell=bash
# each nemesis injects its fault and removes it; known bugs of etcd and of Quorate do not occur
#
# Many of these tests need root, /dev/net/tun and /dev/fuse.

count() { count_tests jepsen/tests/it/{disk,faults,track_record}{,.rs}; }

run() {
    use_etcd || echo "cannot install etcd"
    local chosen=("${fault_tests[@]/#/--only=}") fault_tests=()
    [ -z "${ONLY:-}" ] || chosen=()
    programs | each "${chosen[@]}" --jobs 2 --parts "$FAULT_PARTS" rust
}
