# shellcheck shell=bash
# moves from etcd 3.4 to 3.7, and mixed clusters with 3.5 and 3.6

# Prints the folder with etcd and etcdctl 3.4, whose releases have no version that Go's module proxy knows.
etcd_3_4() {
    local folder=${tools_dir:?}/etcd-v3.4.16 work
    if ! [ -x "$folder/etcdctl" ]; then
        work=$(mktemp -d)
        # etcd 3.4 needs a package that later releases of grpc do not have.
        printf '%s\n' 'module release' 'go 1.21' 'require go.etcd.io/etcd v0.5.0-alpha.5.0.20210512015243-d19fbe541bf9' \
            'replace google.golang.org/grpc => google.golang.org/grpc v1.26.0' >"$work/go.mod"
        go build -C "$work" -mod=mod -o "$folder/etcd" go.etcd.io/etcd >&2 &&
            go build -C "$work" -mod=mod -o "$folder/etcdctl" go.etcd.io/etcd/etcdctl >&2 || return
        rm -rf "$work"
    fi
    echo "$folder"
}

run() {
    local version
    use_etcd || skip releases "cannot download etcd's modules"
    ETCD_3_4_DIR=$(etcd_3_4)
    ETCD_RELEASES=$ETCD_3_4_DIR/etcd:$(old_etcd v3.5.21):$(old_etcd v3.6.4):$REAL_ETCD_BIN
    ETCD_UPGRADES=$ETCD_3_4_DIR/etcd:$(old_etcd v3.5.36):$(old_etcd v3.6.17)
    export ETCD_3_4_DIR ETCD_RELEASES ETCD_UPGRADES
    programs | each --only clusters_of_all_releases --only a_restored_etcd_3_4 --only began_with_etcd_3_4 rust --ignored
    for version in v3.5.36 v3.6.17; do
        REAL_ETCD_BIN=$(old_etcd $version)
        echo "---- mixed clusters with etcd $version"
        programs | each --only mixed:: rust
    done
}
