# shellcheck shell=bash
# the next release of kube-apiserver, the decoder's schema, and the model checks of the storage layer and the watch cache

count() { echo $(($(count_tests tests/kube/compressed_test.go tests/kube/schema) + 2)); }

correctness() {
    local module package program
    export GOTOOLCHAIN=auto
    module=$(copy_module tests/kube k8s.io/apiserver@v0.38.0)
    use_our_server "$module/pkg/storage/etcd3/testserver"
    for package in storage/etcd3 storage/cacher/delegator; do
        program=${target:?}/go-tests/next-${package##*/}
        go test -C "$module" -c -o "$program" "./pkg/$package"
        printf '%s\t^TestCorrectness$\tcd %q && %q %q\n' "$package" "$module/pkg/$package" "$PWD/tests/storage/one" "$program"
    done >"${logs:?}/list"
    each --limit 900 go <"$logs/list"
}

run() {
    use_etcd || skip kube-next "cannot download etcd's modules"
    APISERVER_BIN=$(tests/kube/other-release v1.38.0-rc.0) || skip kube-next "cannot build that release, which needs Go 1.27"
    export APISERVER_BIN
    # This reads all of Kubernetes, which takes too long for the stage `kube`.
    go vet -C tests/kube ./apiserver
    go_tests tests/kube | each --jobs 2 --only '^TestCompressed$' --only '^TestScenario$' go
    GOTOOLCHAIN=auto go_tests tests/kube/schema | each go
    correctness
}
