# shellcheck shell=bash
# each file of a member with each kind of damage; the other stages run only a sample

count() { count_tests tests/it/damage/{lone,members}.rs; }

run() {
    use_etcd || echo "cannot install etcd"
    export DAMAGE_CASES=${DAMAGE_CASES:-1000}
    programs | each --only damage::lone --only damage::members --limit 3000 rust
}
