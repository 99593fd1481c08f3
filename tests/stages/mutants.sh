# shellcheck shell=bash
# jepsen finds each deliberate bug, and its checkers handle a long history

count() { "${target:?}/debug/jepsen" list | sed '1,/^mutants:/d' | grep -c '^  [a-z]'; }

run() {
    # Uses the dependencies that were built for the tests. The second build puts the normal programs back.
    cargo build --workspace --bin etcd --bin etcdutl --examples --features server/mutants
    cp "$target/debug/etcd" "$target/debug/etcd-mutants"
    cp "$target/debug/etcdutl" "$target/debug/etcdutl-mutants"
    cargo build --workspace --bin etcd --bin etcdutl --examples
    export MUTANT_ETCDUTL_BIN=$target/debug/etcdutl-mutants
    export MUTANT_ETCD_BIN=${UNDER_TEST:-$target/debug/etcd-mutants}
    programs | each --only the_mutant_other_value --only catches_its_mutant --only a_long_history rust --ignored
    check mutants "$target/debug/jepsen" mutants --seed "$SEED" --program "$MUTANT_ETCD_BIN" --out "${logs:?}/runs"
}
