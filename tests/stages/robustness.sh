# shellcheck shell=bash
# etcd's robustness tests: traffic and faults, judged by porcupine and etcd's model

# A line has a fault and a pattern. The regression tests have their own faults.
cases() {
    local traffic fault
    for traffic in EtcdHighTraffic EtcdTrafficDeleteLeases KubernetesHighTraffic KubernetesLowTraffic; do
        echo "Kill ^TestRobustnessExploratory$/^$traffic$/^ClusterOfSize1$"
        for fault in Kill BlackholePeerNetwork DropPeerNetwork DelayPeerNetwork MemberReplace; do
            echo "$fault ^TestRobustnessExploratory$/^$traffic$/^ClusterOfSize3$"
        done
    done
    printf 'regression ^TestRobustnessRegression$/^Issue%s$\n' 13766 15220 15271 20221
}

count() { cases | wc -l; }

# The model and the checks stay as they are.
adapt() {
    cp tests/robustness/blackbox_test.go "$1"
    edit "$1/main_test.go" 's/failpoint\.PickRandom\(/namedFault(/'
    edit "$1/main_test.go" 's/report\.PersistedRequestsCluster\(lg, c\)/observedRequests(t, clientReports)/'
    cp tests/robustness/pause.go "$1/failpoint"
    edit "$1/failpoint/network.go" 's/return waitTillSnapshot\(ctx, t, /return pauseUntilSnapshot(ctx, /'
    # Only the first scenario: the exploratory one.
    edit "$1/scenarios/scenarios.go" '0,/WithGoFailEnabled\(true\)/s//WithGoFailEnabled(false)/'
    # The observed history has no compactions, so one that failed may have been applied.
    edit "$1/validate/patch_history.go" 's/if arg\.persistedCount == 0 /if false \&\& arg.persistedCount == 0 /'
    # It also shows the end of a lease as a delete. So a client's only delete of a key need not be the one in the history.
    edit "$1/validate/patch_history.go" 's/(clientDeleteCount) := countClientDeletes\(reports\)/&; for key := range \1 { \1[key]++ }/'
    # A member deletes files while the report would copy them.
    edit "$1/report/report.go" 's/(serverDataPaths: )serverDataPaths/\1nil/'
    # Two cores run the clients and three members without optimization.
    edit "$1/traffic/traffic.go" 's/(MinimalQPS: +)[0-9]+/\120/'
}

run() {
    local module program=${target:?}/go-tests/robustness.test bin=${logs:?}/programs fault pattern
    tests/own-network true || skip robustness "cannot make a network namespace"
    module=$(copy_module tests/suite go.etcd.io/etcd/tests/v3) || skip robustness "cannot download etcd's tests"
    adapt "$module/robustness"
    cp tests/suite/go.{mod,sum} "$logs"
    go mod edit -replace "go.etcd.io/etcd/tests/v3=$module" "$logs/go.mod"
    go test -C tests/suite -modfile "$logs/go.mod" -mod=mod -vet=all -c -o "$program" go.etcd.io/etcd/tests/v3/robustness
    mkdir "$bin"
    ln -s "$ETCD_BIN" "$bin/etcd" && ln -s "$ETCDCTL_BIN" "$ETCDUTL_BIN" "$bin"
    unset ETCD_BIN ETCDCTL_BIN ETCDUTL_BIN
    # The check of a failed run can take all memory of the machine.
    cases | while read -r fault pattern; do
        printf '%s\t%s\tFAULT=%s ' "robustness/$fault" "$pattern" "$fault"
        printf '%q ' env "RESULTS_DIR=$logs/reports" prlimit --data=$((8 << 30)) \
            tests/suite/in-copy "$module" robustness "$PWD/tests/own-network" "$program" -bin-dir="$bin"
        echo
    done | each --jobs 1 --limit 420 go
}
