# shellcheck shell=bash
# Installs the programs of other projects in the cache directory. Each `use_…` exports the variables by which the tests find
# its programs, and fails if this machine cannot get them.

# Go's compiler spends a third of its time on collecting garbage, unless it may use more memory.
go() { GOGC=400 GOMEMLIMIT=2GiB command go "$@"; }

# The version of a module in a go.mod.
version_of() { sed -n "s|^\s*$1 \(v[0-9.]*\).*|\1|p" "$2/go.mod" | head -1; }

# Downloads the Go modules of a folder. Fails without Go, or without a module proxy.
go_modules() { (cd "$1" && go mod download); }

# go_program PROGRAM FOLDER ARGUMENT...: builds a program, unless it exists. Code that does not compile fails the stage.
go_program() {
    [ -x "$1" ] && return
    go_modules "$2" || return
    mkdir -p "${1%/*}"
    go build -C "$2" -o "$1.$$" "${@:3}" || exit 1
    mv "$1.$$" "$1"
}

# conda_program NAME PACKAGE=VERSION: prints the path of a program from conda-forge.
conda_program() {
    local folder=${tools_dir:?}/${2/=/-}
    [ -x "$folder/bin/$1" ] || from_conda_forge "$folder" "$2" >&2 || return
    echo "$folder/bin/$1"
}

use_etcd() {
    local folder part
    folder=$tools_dir/etcd-$(version_of go.etcd.io/etcd/server/v3 tests/yardstick)
    for part in server:etcd etcdctl:etcdctl etcdutl:etcdutl; do
        go_program "$folder/${part#*:}" tests/yardstick "go.etcd.io/etcd/${part%:*}/v3" || return
    done
    export REAL_ETCD_BIN=$folder/etcd OFFICIAL_ETCDCTL_BIN=$folder/etcdctl OFFICIAL_ETCDUTL_BIN=$folder/etcdutl
}

use_apiserver() {
    local version
    version=$(version_of k8s.io/kubernetes tests/kube)
    export APISERVER_BIN=$tools_dir/kube-apiserver-$version
    go_program "$APISERVER_BIN" tests/kube -ldflags \
        "-X k8s.io/component-base/version.gitVersion=$version -X k8s.io/client-go/pkg/version.gitVersion=$version" ./apiserver
}

# An imitation of S3.
use_moto() {
    local folder=$tools_dir/moto-5.2.1
    S3_SERVER_BIN=$(PATH=$PATH:$folder/bin type -P moto_server) && export S3_SERVER_BIN && return
    rm -rf "$folder.new"
    python3 -m pip install --quiet --no-warn-conflicts --disable-pip-version-check --root-user-action=ignore \
        --target "$folder.new" "moto[s3]==${folder##*-}" flask flask-cors && mv "$folder.new" "$folder" &&
        export S3_SERVER_BIN=$folder/bin/moto_server
}

# A real S3 server.
use_seaweed() { SEAWEEDFS_BIN=$(type -P weed || conda_program weed seaweedfs=4.18) && export SEAWEEDFS_BIN; }

use_nftables() { type nft >/dev/null 2>&1 || { apt-get -q update && apt-get install -qy --no-install-recommends nftables; }; }

use_helm() { HELM_BIN=$(type -P helm || conda_program helm kubernetes-helm=4.2.0) && export HELM_BIN; }

# Patroni, PostgreSQL, Vault and a control plane of Kubernetes.
use_software() {
    local packages=(vault=2.0.1 kubernetes-server=1.34.3 postgresql=17 python=3.12 pip) folder
    local python_packages=('patroni[etcd3]==4.1.5' psycopg2-binary)
    folder=$tools_dir/software-$(cksum <<<"${packages[*]} ${python_packages[*]}" | cut -d' ' -f1)
    if ! [ -x "$folder/bin/patroni" ]; then
        from_conda_forge "$folder" "${packages[@]}" || return
        "$folder/bin/python" -m pip install --quiet --root-user-action=ignore "${python_packages[@]}" || return
    fi
    export SOFTWARE_DIR=$folder/bin
}

# All programs that Rust tests use. A test that lacks one says so itself.
use_what_exists() {
    local tool
    for tool in etcd moto seaweed; do
        "use_$tool" || echo "cannot install $tool"
    done
}

# Prints the path of cargo-deny.
cargo_deny() {
    local folder=$tools_dir/cargo-deny-0.19.0
    conda_program cargo-deny "cargo-deny=${folder##*-}" && return
    cargo install --quiet --locked --debug --target-dir "$folder/build" --root "$folder" "cargo-deny@${folder##*-}" >&2 &&
        rm -rf "$folder/build" && echo "$folder/bin/cargo-deny"
}

# copy_module FOLDER MODULE: prints the path of a new copy of a module that FOLDER requires. A stage may change the copy. Its
# path is always the same, so that Go's cache works.
copy_module() {
    local copy=$tools_dir/modules/$2 source
    source=$(cd "$1" && go mod download "$2" && go list -m -f '{{.Dir}}' "$2") || return
    rm -rf "$copy" && mkdir -p "$copy" && cp -r --no-preserve=mode "$source/." "$copy" && echo "$copy"
}

# edit FILE SCRIPT: changes a file by sed. Fails if nothing changes, as after an update of its module.
edit() {
    sed -E -i.before "$2" "$1"
    ! cmp -s "$1" "$1.before" || { echo "error: this changes nothing in $1: $2" && return 1; }
}

# use_our_server FOLDER: makes a copy of Kubernetes' package testserver start ETCD_BIN.
use_our_server() {
    cp tests/storage/external_server.go "$1"
    edit "$1/test_server.go" 's/e, (err :?=) embed\.StartEtcd\(cfg\)/\1 startExternal(t, cfg)/; /^\s*e +\*embed\.Etcd$/d'
    edit "$1/test_server.go" '/t\.Cleanup\(e\.Close\)/,/tlsConfig, err :=/{/tlsConfig, err :=/!d}'
    edit "$1/test_server.go" 's/e\.Server\.Cluster\(\)\.ClientURLs\(\)/urlStrings(cfg.AdvertiseClientUrls)/'
}

# old_etcd VERSION: prints the path of that release's server, which it builds once.
old_etcd() {
    local program=${tools_dir:?}/etcd-$1/etcd work
    if ! [ -x "$program" ]; then
        work=$(mktemp -d)
        printf '%s\n' 'package main' 'import ("os"; "go.etcd.io/etcd/server/v3/etcdmain")' \
            'func main() { etcdmain.Main(os.Args) }' >"$work/main.go"
        (cd "$work" && go mod init release && go get "go.etcd.io/etcd/server/v3@$1" && go mod tidy &&
            go build -o "$program.new" .) >&2 || return
        mv "$program.new" "$program"
        rm -rf "$work"
    fi
    echo "$program"
}
