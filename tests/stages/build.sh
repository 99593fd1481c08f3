# shellcheck shell=bash
# the programs and the test programs

# All cargo commands select the whole workspace with its tests. Another selection can change the features of a dependency,
# and then cargo compiles it again.
build() {
    local features=()
    [[ ${plan:?} != *faults* ]] || features=(--features jepsen/faults)
    cargo build --workspace --bins --tests --locked "${features[@]}" --message-format=json-render-diagnostics \
        >"${logs:?}/messages.json"
}

run() {
    [ -x "${target:?}/debug/etcd" ] || echo "The first build takes about 15 minutes on 2 cores."
    check "cargo build" build
}
