# shellcheck shell=bash
# each file of a member with each kind of damage; the other stages run only a sample

count() { count_tests tests/it/damage/{lone,members,salvage}.rs; }

run() {
    use_etcd || echo "cannot install etcd"
    export DAMAGE_CASES=${DAMAGE_CASES:-1000} DAMAGE_HISTORIES=${DAMAGE_HISTORIES:-3}
    programs | each --only damage::lone --only damage::members --only damage::salvage --limit 3000 rust
}
