# shellcheck shell=bash
# etcd's Go client, h2spec, and the alerts in Prometheus

count() { count_tests tests/goclient tests/ports; }

run() {
    go_modules tests/goclient || skip goclient "cannot download the modules of etcd's client"
    { go_tests tests/goclient && go_tests tests/ports; } | each go
}
