# shellcheck shell=bash
# Kubernetes' own tests of its storage layer and its watch cache

listed() { grep -v '^#' tests/storage/tests.txt; }

count() { listed | wc -l; }

adapt() {
    cp tests/storage/external_server.go "$1"
    edit "$1/test_server.go" '/e, err := embed\.StartEtcd/,/tlsConfig, err :=/{/tlsConfig, err :=/!d; s/^/startExternal(t, cfg)\n/}'
    edit "$1/test_server.go" 's/e\.Server\.Cluster\(\)\.ClientURLs\(\)/urlStrings(cfg.AdvertiseClientUrls)/'
}

run() {
    local module built=${target:?}/go-tests package name
    tests/own-network true || skip storage "cannot make a network namespace"
    module=$(copy_module tests/kube k8s.io/apiserver) || skip storage "cannot download Kubernetes' tests"
    adapt "$module/pkg/storage/etcd3/testserver"
    go vet -C "$module" ./pkg/storage/etcd3/testserver
    for package in $(listed | cut -d' ' -f1 | uniq); do
        go test -C "$module" -c -o "$built/storage-${package##*/}" "./pkg/$package"
    done
    listed | while read -r package name; do
        printf '%s\t^%s$\tcd %q && %q %q\n' "$package" "$name" "$module/pkg/$package" "$PWD/tests/own-network" "$built/storage-${package##*/}"
    done | each --jobs 3 --limit 300 go
}
