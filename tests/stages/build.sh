# shellcheck shell=bash
# the programs and the test programs

# All cargo commands select the whole workspace with its tests. Another selection can change the features of a dependency,
# and then cargo compiles it again.
build() {
    local selection=()
    [[ ${plan:?} != *faults* ]] || selection=(--features jepsen/faults)
    # `ci` tests the benchmarks and the fault harness.
    if [[ $plan = "build quick" && ${ONLY:-} != @(benches|jepsen|sim)* ]]; then
        selection=("--exclude="{benches,jepsen,sim,fuzz})
    fi
    cargo build --workspace --bins --tests --locked "${selection[@]}" --message-format=json-render-diagnostics \
        >"${logs:?}/messages.json"
}

run() {
    [ -x "${target:?}/debug/etcd" ] || echo "The first build takes up to 15 minutes on 2 cores."
    check "cargo build" build
}
