# shellcheck shell=bash
# the doctor and the page are right after stored and random mishaps

run() {
    local judge=("${target:?}/debug/jepsen" mishaps --doctor --program "$ETCD_BIN" --jobs 4)
    check "stored mishaps" "${judge[@]}" --out "${logs:?}/stored" jepsen/mishaps/scripts/*
    check "random mishaps" "${judge[@]}" --out "$logs/random" --seed "$SEED" --scripts 60 --minutes 20
    check "one fault" "${judge[@]}" --out "$logs/one-fault" --seed "$SEED" --scripts 120 --minutes 30 --one-fault
}
