# shellcheck shell=bash
# plain `cargo test`, with the members' files on a real disk

plain() {
    TMPDIR=$(mktemp -d /var/tmp/quorate.XXXXXX)
    export TMPDIR
    trap 'rm -rf "$TMPDIR"' EXIT
    chmod 755 "$TMPDIR"
    [ "$(stat --file-system --format=%T "$TMPDIR")" != tmpfs ] || { echo "error: /var/tmp is in memory" && exit 1; }
    [ -n "${UNDER_TEST:-}" ] || unset ETCD_BIN ETCDCTL_BIN ETCDUTL_BIN
    cargo test --no-fail-fast ${ONLY:+"$ONLY"} | awk '{ print } /^test result: ok. [1-9]/ { ran = 1 } END { exit !ran }'
}

run() { check "cargo test" plain; }
