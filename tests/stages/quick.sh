# shellcheck shell=bash
# the Rust tests that need only our own programs

run() {
    unset REAL_ETCD_BIN OFFICIAL_ETCDCTL_BIN OFFICIAL_ETCDUTL_BIN S3_SERVER_BIN SEAWEEDFS_BIN
    programs | each --quick rust
}
