# shellcheck shell=bash
# etcd's own black-box tests, as patterns in tests/etcd-suite*.txt

count() { cat tests/etcd-suite*.txt | grep -cE '^(run|alone) '; }

# refuses COMMON_TEST BIN_DIR PATTERN: succeeds if tests/suite/run fails.
refuses() {
    echo "run common $3" >"${logs:?}/guard.txt"
    ! FAULT_PARTS=1 ONLY='' SUITE_LOGS=$logs/guard tests/suite/run "$1" "$1" "$2" "$2" "$logs/guard.txt" >>"$logs/guard.output" 2>&1
}

run() {
    local built=${target:?}/go-tests official ours code=0
    { use_etcd && go_modules tests/suite; } || skip suite "cannot download the modules of etcd's tests"
    go test -C tests/suite -c -tags e2e -o "$built/common.test" go.etcd.io/etcd/tests/v3/common
    go test -C tests/suite -c -tags e2e -o "$built/e2e.test" go.etcd.io/etcd/tests/v3/e2e
    go test -C tests/suite -c -tags e2e,cluster_proxy -o "$built/proxy.test" go.etcd.io/etcd/tests/v3/common
    official=${logs:?}/official-tools ours=$logs/our-tools
    mkdir "$official" "$ours"
    ln -s "$ETCD_BIN" "$official/etcd" && ln -s "$OFFICIAL_ETCDCTL_BIN" "$OFFICIAL_ETCDUTL_BIN" "$official"
    ln -s "$ETCD_BIN" "$ours/etcd" && ln -s "$ETCDCTL_BIN" "$ETCDUTL_BIN" "$ours"
    check "a test program that fails is noticed" refuses /bin/false "$official" '^TestKVPut$'
    check "a pattern without a test is noticed" refuses "$built/common.test" "$official" '^TestKVPut$/^NoSuchCase$'
    # suite LABEL COMMON_TEST BIN_DIR LIST...
    suite() {
        grep -qF -e "${ONLY:-}" "${@:4}" || return 0
        SUITE_LOGS=$logs SUITE_LABEL=$1 tests/suite/run "$built/$2" "$built/e2e.test" "$3" "${REAL_ETCD_BIN%/*}" "${@:4}" || code=1
    }
    suite "" common.test "$official" tests/etcd-suite-{cluster,auth}.txt tests/etcd-suite.txt
    suite proxy/ proxy.test "$official" tests/etcd-suite-proxy.txt
    suite our-tools/ common.test "$ours" tests/etcd-suite-etcdctl.txt
    return $code
}
