# shellcheck shell=bash
# Runs tests, and records their results in the format of `tests/each`.

# record WORD SECONDS NAME [REASON]
record() {
    printf '%s\t%s\t%s\t%s\n' "$1" "$2" "$3" "${4:-}" >>"${logs:?}/results.tsv"
    printf '%-7s %6s s  %s\n' "$1" "$2" "$3${4:+: $4}"
}

# check NAME COMMAND...: runs a command as one test. The stage continues after a failure, and then fails.
check() {
    local began=$SECONDS code
    # As a condition, the command would continue after its first error.
    set +e
    (set -e && "${@:2}")
    code=$?
    set -e
    if [ $code = 0 ]; then
        record ok $((SECONDS - began)) "$1"
    else
        record FAILED $((SECONDS - began)) "$1" "exit status $code; see $logs/output"
    fi
}

# skip WHAT REASON: ends a stage that this machine cannot run.
skip() {
    record skipped 0 "$1" "$2"
    exit 77
}

# The slow tests of the stage `faults`. Other stages leave them out.
fault_tests=("jepsen/it "{disk,faults,track_record}::)

each() {
    "${target:?}/debug/each" --logs "$logs" --exceptions "${exceptions:-${checkout:?}/tests/exceptions.txt}" --seed "$SEED" \
        ${ONLY:+--only "$ONLY" --verbose} "${fault_tests[@]/#/--except=}" "$@"
}

# The test programs that the stage `build` has made.
programs() { cat "${all_logs:?}/build/messages.json"; }

# go_tests FOLDER: compiles the tests of one of our Go packages, and prints a line for each of them, for `each go`.
go_tests() {
    local program=$target/go-tests/${1//\//-} name
    (cd "$1" && go vet . && go test -c -o "$program" .) >&2 || return
    for name in $("$program" -test.list '^Test'); do
        printf '%s\t^%s$\tcd %q && %q\n' "${1#tests/}" "$name" "$1" "$program"
    done
}

# The number of tests in these source files.
count_tests() { git grep -hE '^func Test|^ *#\[(tokio::)?test\b' -- "$@" | wc -l; }

# check_count LIST: ends the stage unless its function `count` prints the number of tests in the file.
check_count() {
    local listed
    listed=$(wc -l <"$1")
    [ "$listed" = "$(count)" ] || { echo "error: \`count\` must print $listed" && exit 1; }
}

# A share of the cells of the matrix, or all:  jepsen_matrix JEPSEN NAME FLAG...
jepsen_matrix() {
    local out=$logs/$2 code=0
    "$1" matrix --seed "$SEED" --out "$out" "${@:3}" || code=$?
    awk -F ' *[|] *' -v name="$2" -v out="$out" 'NR > 2 && NF > 2 {
        verdict = $(NF - 1)
        if (verdict == "no anomalies") { word = "ok"; verdict = "" }
        else if (sub(/.*the nemesis does not fit: /, "", verdict)) word = "skipped"
        else { word = "FAILED"; verdict = verdict "; see " out "/" $2 "-" $3 }
        printf "%s\t0\t%s %s under %s\t%s\n", word, name, $2, $3, verdict
    }' "$out/matrix.md" >>"$logs/results.tsv"
    return $code
}
