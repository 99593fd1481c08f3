# shellcheck shell=bash
# simulated clusters with random and with stored seeds, and mutants that the checks must notice

# The output has the failure, and the exit status is that of a failed run.
notices() { { "$1" --seeds 1..300 --mutant "${@:2}" || true; } | grep -E '^seed [0-9]+: (no progress|.* before the read)'; }
# The end of a log may hold entries or a vote.
notices_loss() { { "$1" --seeds 1..20 --fault damage --mutant loss-unnoticed || true; } | grep -E '^seed [0-9]+: .*(had acknowledged|without entry|both lead)'; }
notices_in_changes() { { "$1" --seeds 1..300 --members 3 --fault membership --mutant "$2" || true; } | grep -E "^seed [0-9]+: .*$3"; }
notices_in_resets() { { "$1" --seeds 1..200 --resets --mutant "$2" || true; } | grep -E '^seed [0-9]+: '; }

run() {
    local mutants=(late-answer-confirms late-answer-dropped impatient-candidate leads-without-quorum) mutant crate fast=() only=()
    local sim=${UNDER_TEST:-${target:?}/debug/sim} seeds=$SEED..$((SEED + 5000))
    # Uses the dependencies that were built for the tests, and optimizes only the crates that need the most time. For long
    # runs there is the profile `simulation`, which optimizes everything.
    for crate in base net raft node sim; do
        fast+=(--config "profile.dev.package.$crate.opt-level=1")
    done
    cargo build --workspace --bin sim --examples --features sim/simulation "${fast[@]}"
    # A failure prints the command that repeats it.
    check "random seeds" "$sim" --seeds "$seeds" --budget 80
    check "random seeds with etcd's protocol" "$sim" --seeds "$seeds" --budget 40 --mixed
    check "damaged states" "$sim" --seeds "$seeds" --budget 20 --members 3 --fault damaged-state
    check "changes of the members" "$sim" --seeds 1..17 --members 3 --fault membership
    check "each combination of blocked dials" "$sim" --seeds 0..128 --members 3 --fault dial
    check "the term of a member right after its start" "$sim" --seeds 157185435 --mixed
    check "a peer port that drops packets, in etcd's protocol" "$sim" --seeds 265631916 --mixed
    check "a leader that can send but gets no answers, in etcd's protocol" "$sim" --seeds 262974536 --mixed
    check "a leader that gets answers only to its probes, in etcd's protocol" "$sim" --seeds 144349816 --mixed
    check "blocked dials in etcd's protocol" "$sim" --seeds 0..32,148 --fault dial --mixed
    check "emptied, restored and forced members" "$sim" --seeds "$seeds" --budget 40 --resets
    for mutant in histories-mixed origins-mixed past-forgotten old-members-go-on; do
        check "the mutant $mutant" notices_in_resets "$sim" "$mutant"
    done
    check "the mutant loss-unnoticed" notices_loss "$sim"
    check "the mutant vote-delayed" notices_in_changes "$sim" vote-delayed 'no progress'
    mutant=${mutants[SEED % ${#mutants[@]}]}
    # Few seeds have a leader that can send but gets no answers.
    [ "$mutant" != leads-without-quorum ] || only=(--fault one-way)
    check "the mutant $mutant" notices "$sim" "$mutant" "${only[@]}"
}
