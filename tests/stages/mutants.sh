# shellcheck shell=bash
# jepsen finds each deliberate bug, and its checkers handle a long history

count() { "${target:?}/debug/jepsen" list | sed '1,/^mutants:/d' | grep -c '^  [a-z]'; }

run() {
    local crate unchecked=()
    use_nftables || skip mutants "apt-get cannot install nftables"
    # Uses the dependencies that were built for the tests. The last build puts the normal programs back.
    cargo build --workspace --bin etcd --examples --features server/mutants
    cp "$target/debug/etcd" "$target/debug/etcd-asserting"
    export ASSERTING_ETCD_BIN=${UNDER_TEST:-$target/debug/etcd-asserting}
    # The checkers must find each bug in a server without assertions, as a release is.
    for crate in server/layers/* state raftlog; do
        unchecked+=(--config "profile.dev.package.${crate#*-}.debug-assertions=false")
    done
    cargo build --workspace --bin etcd --bin etcdctl --bin etcdutl --examples --features server/mutants "${unchecked[@]}"
    cp "$target/debug/etcd" "$target/debug/etcd-mutants"
    cp "$target/debug/etcdutl" "$target/debug/etcdutl-mutants"
    cp "$target/debug/etcdctl" "$target/debug/etcdctl-mutants"
    cargo build --workspace --bin etcd --bin etcdctl --bin etcdutl --examples
    export MUTANT_ETCDCTL_BIN=$target/debug/etcdctl-mutants MUTANT_ETCDUTL_BIN=$target/debug/etcdutl-mutants
    export MUTANT_ETCD_BIN=${UNDER_TEST:-$target/debug/etcd-mutants}
    programs | each --only the_mutant_other_value --only catches_its_mutant --only mutants_trip_assertions --only a_long_history rust --ignored
    check mutants "$target/debug/jepsen" mutants --seed "$SEED" --program "$MUTANT_ETCD_BIN" --out "${logs:?}/runs"
}
