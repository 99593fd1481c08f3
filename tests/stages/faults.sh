# shellcheck shell=bash
# each nemesis injects its fault and removes it; known bugs of etcd and of Quorate do not occur
#
# Many of these tests need root, /dev/net/tun and /dev/fuse.

count() { count_tests jepsen/tests/{disk,faults,track_record}; }

run() {
    use_etcd || echo "cannot install etcd"
    programs_with_faults | each --jobs 2 --parts "$FAULT_PARTS" rust
}
