# shellcheck shell=bash
# Kubernetes' own tests of its storage layer and its watch cache

# All their tests run, also those that start no server. So a new or renamed test cannot be missed.
packages=(storage/etcd3 storage/cacher storage/storagebackend/factory registry/generic/registry reconcilers)

# Only Go can count them, so the stage checks this number.
count() { echo 263; }

run() {
    local module program package name
    tests/own-network true || skip storage "cannot make a network namespace"
    module=$(copy_module tests/kube k8s.io/apiserver) || skip storage "cannot download Kubernetes' tests"
    use_our_server "$module/pkg/storage/etcd3/testserver"
    go vet -C "$module" ./pkg/storage/etcd3/testserver
    for package in "${packages[@]}"; do
        program=${target:?}/go-tests/storage-${package##*/}
        go test -C "$module" -c -o "$program" "./pkg/$package"
        "$program" -test.list '^Test' | grep '^Test' | while read -r name; do
            printf '%s\t^%s$\tcd %q && %q %q\n' "$package" "$name" "$module/pkg/$package" "$PWD/tests/storage/one" "$program"
        done
    done >"${logs:?}/list"
    check_count "$logs/list"
    # This test needs the features of the server, which an earlier test in its process has asked for.
    edit "$logs/list" 's/\^(TestWatchListIsSynchronisedWhenNoEventsFromStoreReceived)/^(TestCreate|\1)/'
    each --jobs 3 --limit 300 go <"$logs/list"
}
