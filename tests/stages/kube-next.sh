# shellcheck shell=bash
# the next release of kube-apiserver

count() { count_tests tests/kube/compressed_test.go; }

run() {
    use_etcd || skip kube-next "cannot download etcd's modules"
    APISERVER_BIN=$(tests/kube/other-release v1.38.0-rc.0) || skip kube-next "cannot build that release, which needs Go 1.27"
    export APISERVER_BIN
    # This reads all of Kubernetes, which takes too long for the stage `kube`.
    go vet -C tests/kube ./apiserver
    go_tests tests/kube | each --jobs 2 --only '^TestCompressed$' --only '^TestScenario$' go
}
