# shellcheck shell=bash
# installs etcd and the other programs that tests need; the other stages do that too

run() {
    local tool
    for tool in etcd moto seaweed helm; do
        if "use_$tool"; then record ok 0 "$tool"; else record skipped 0 "$tool" "it cannot be installed here"; fi
    done
}
