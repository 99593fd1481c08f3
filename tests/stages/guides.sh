# shellcheck shell=bash
# the guides as printed, from the package on three hosts, beside kube-apiserver and Patroni: install, back up, replace, new CAs, restore

count() { echo 1; }

run() {
    { [ "$(id -u)" = 0 ] && type dpkg systemd-sysusers && unshare --net --mount true; } >/dev/null ||
        skip guides "needs root on Debian, with systemd's programs"
    { use_software && use_moto; } || skip guides "cannot install Patroni, Kubernetes and moto"
    check "the guides on three hosts" tests/guides/run "${target:?}/debug" "${logs:?}"
}
