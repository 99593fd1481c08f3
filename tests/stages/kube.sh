# shellcheck shell=bash
# a real kube-apiserver, and the objects of the Helm chart

count() { count_tests tests/kube ':!tests/kube/software_test.go' ':!tests/kube/compressed_test.go' ':!tests/kube/undo*' ':!tests/kube/schema'; }

run() {
    { use_etcd && use_apiserver; } || skip kube "cannot download the modules of etcd and Kubernetes"
    use_helm || echo "cannot install Helm"
    # The stages `software` and `kube-next` run the others.
    go_tests tests/kube | grep -vE '\^Test(Software|Undo.*|Compressed)\$' | each --jobs 2 go
}
