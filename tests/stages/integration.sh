# shellcheck shell=bash
# etcd's integration tests, with each member as a process; tests/integration/left-out.txt names the others

packages=(. clientv3 clientv3/{concurrency,connectivity,experimental/recipes,lease,naming,watch})

# Only Go can count them, so the stage checks this number.
count() { echo 351; }

# Replaces the functions that run a member inside the test's process. The tests stay as they are.
adapt() {
    local file=$1/framework/integration/cluster.go name
    cp tests/integration/external_*.go "${file%/*}"
    edit "$file" 's/^\tServer +\*etcdserver\.EtcdServer$/\tServer *ExternalServer\n\tembedded *etcdserver.EtcdServer\n\texternal/'
    edit "$file" 's/(URLScheme +=) "unix"/\1 "http"/; s/(URLSchemeTLS +=) "unixs"/\1 "https"/'
    # The old functions stay under other names, because they keep the imports of the file in use.
    for name in Launch listenGRPC Close Pause Resume InjectPartition RecoverPartition NewListenerWithAddr NewLocalListener; do
        edit "$file" "/^func (\(m \*Member\) )?$name\(/,/^}/{s/^(func .*)$name\(/\1embedded$name(/; s/\b(m|other)\.Server\b/\1.embedded/g}"
    done
    edit "$file" 's/^func \(m \*Member\) Terminate\(.*/&\n\tm.isDiscarded = true/'
    edit "$file" 's/^\tpeerScheme := SchemeFromTLSInfo\(mcfg\.PeerTLS\)/\tm.options = mcfg\n&/; s/^\tmm := &Member\{\}/&\n\tmm.options = m.options/'
    # It tests a library for clients, which is a module of its own.
    rm "$1/integration/cache_test.go"
}

run() {
    local module package program group name
    tests/own-network true || skip integration "cannot make a network namespace"
    module=$(copy_module tests/suite go.etcd.io/etcd/tests/v3) || skip integration "cannot download etcd's tests"
    adapt "$module"
    cp tests/suite/go.{mod,sum} "${logs:?}"
    go mod edit -replace "go.etcd.io/etcd/tests/v3=$module" "$logs/go.mod"
    local flags=(-C tests/suite -modfile "$logs/go.mod" -mod=mod)
    go vet "${flags[@]}" go.etcd.io/etcd/tests/v3/framework/integration
    for package in "${packages[@]}"; do
        group=$(realpath -m --relative-to=/ "/integration/$package")
        program=${target:?}/go-tests/${group//\//-}
        go test "${flags[@]}" -c -o "$program" "go.etcd.io/etcd/tests/v3/$group"
        for name in $(tests/suite/in-copy "$module" integration "$program" -test.list '^Test' | grep '^Test'); do
            grep -qxF "$group $name" tests/integration/left-out.txt ||
                printf '%s\t^%s$\t%s\n' "$group" "$name" \
                    "$(printf '%q ' tests/suite/in-copy "$module" integration env -C "$package" "$PWD/tests/own-network" "$program")"
        done
    done >"$logs/list"
    each --jobs 3 --limit 300 go <"$logs/list"
    check_count "$logs/list"
}
