# shellcheck shell=bash
# Patroni with PostgreSQL, Vault and a Kubernetes control plane, on three members that are killed in turn; undo with Kubernetes; the Erlang client

count() { echo $(($(count_tests tests/kube/software_test.go 'tests/kube/undo*') + 1)); }

# Debian has eetcd only as a part of RabbitMQ.
use_eetcd() {
    local folder=${tools_dir:?}/rabbitmq
    type escript >/dev/null 2>&1 || apt-get install -qy --no-install-recommends erlang-base erlang-ssl erlang-inets || return
    if ! [ -d "$folder/usr" ]; then
        mkdir -p "$folder"
        (cd "$folder" && apt-get -q download rabbitmq-server && dpkg -x rabbitmq-server_*.deb .) || return
    fi
    ERL_LIBS=$(echo "$folder"/usr/lib/rabbitmq/lib/*/plugins)
    export ERL_LIBS
}

run() {
    tests/own-network true || skip software "cannot make a network namespace"
    if use_eetcd; then
        check "the Erlang client" tests/own-network tests/erlang/run
    else
        record skipped 0 "the Erlang client" "apt-get cannot install Erlang and RabbitMQ"
    fi
    use_software || skip software "cannot install Patroni, PostgreSQL, Vault and Kubernetes"
    go_modules tests/kube || skip software "cannot download the modules of Kubernetes"
    KUBECTL_BIN=$(conda_program kubectl kubernetes-client=1.34.3) || skip software "micromamba cannot install kubectl"
    use_helm || skip software "micromamba cannot install Helm"
    export KUBECTL_BIN
    # In a network of their own, the programs reach only each other.
    go_tests tests/kube | grep -E '\^Test(Software|Undo.*)\$' | sed "s|&& |&../own-network |" | each --limit 1800 go
}
