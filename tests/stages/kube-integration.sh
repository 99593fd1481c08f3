# shellcheck shell=bash
# Kubernetes' integration tests, which start the program `etcd` themselves

packages=(apiserver garbagecollector etcd namespace apimachinery client controlplane/transformation dryrun events quota
    storageversionmigrator)

# Only Go can count them, so the stage checks this number.
count() { echo 138; }

run() {
    local module api package program names name
    # Outside such a network, the tests would use any server on port 2379.
    tests/kube/integration-test true || skip kube-integration "cannot make a network namespace with a veth pair: it needs \`ip\` and user namespaces"
    module=$(copy_module tests/kube k8s.io/kubernetes) || skip kube-integration "cannot download Kubernetes' tests"
    # In Kubernetes' repository, the other modules are in this folder. One test reads their files.
    mkdir -p "$module/staging/src/k8s.io"
    api=$(copy_module tests/kube k8s.io/api) || skip kube-integration "cannot download k8s.io/api"
    ln -s "$api" "$module/staging/src/k8s.io/api"
    # A module keeps no modes.
    chmod +x "$module/test/integration/client/testdata/exec-plugin.sh"
    # The tests need more modules than our own.
    cp tests/kube/go.{mod,sum} "${logs:?}"
    mkdir "$logs/bin"
    ln -s "$(realpath "$ETCD_BIN")" "$logs/bin/etcd"
    for package in "${packages[@]}"; do
        program=${target:?}/go-tests/kube-integration-${package//\//-}
        go test -C tests/kube -modfile "$logs/go.mod" -mod=mod -vet=off -ldflags=-w -c -o "$program" \
            "k8s.io/kubernetes/test/integration/$package"
        # Such a program starts a server even to list its tests. TestMultiWatch always skips itself.
        names=$(PATH=$logs/bin:$PATH tests/own-network "$program" -test.list '^Test' | grep '^Test')
        for name in ${names/TestMultiWatch/}; do
            printf '%s\t^%s$\tcd %q && PATH=%q %q %q\n' "$package" "$name" "$module/test/integration/$package" \
                "$logs/bin:$PATH" "$PWD/tests/kube/integration-test" "$program"
        done
    done >"$logs/list"
    check_count "$logs/list"
    exceptions=tests/kube/integration-exceptions.txt each --jobs 3 go <"$logs/list"
}
