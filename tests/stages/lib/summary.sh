# shellcheck shell=bash
# Judges the stages of `tests/run` by their exit status and their results.tsv, and prints the summary.

verdicts=()

# results NAME WORD: the lines of a stage's results that begin with this word, which may be a pattern.
results() { grep -sE "^($2)"$'\t' "${all_logs:?}/$1/results.tsv"; }

# judge NAME EXIT_STATUS: fails if the stage has failed.
judge() {
    local name=$1 code=$2 word=FAILED why passed failed skipped seconds
    passed=$(results "$name" 'ok|FLAKY' | wc -l) failed=$(results "$name" FAILED | wc -l)
    skipped=$(results "$name" skipped | wc -l) seconds=$(cat "$all_logs/$name/seconds" 2>/dev/null)
    if [ "$failed" != 0 ]; then
        why="$failed failed"
    elif [ "$code" = 124 ] || [ "$code" = 137 ]; then
        why="killed at its time limit"
    elif [ "$code" != 0 ] && { [ "$code" != 77 ] || [ "$skipped" = 0 ]; }; then
        why="exit status $code; see $all_logs/$name/output"
    elif [ "$code" = 0 ] && [ "$passed" = 0 ]; then
        why="it ran no test"
    elif [ "$skipped" != 0 ] && [ "${MUST_RUN_ALL:-0}" = 1 ]; then
        why="$skipped skipped, with MUST_RUN_ALL=1"
    else
        word=ok why=
        [ "$code" = 0 ] || word=SKIPPED
    fi
    verdicts+=("$(printf '%-8s %-13s %5s s  %s passed%s' $word "$name" "${seconds:-?}" "$passed" "${why:+, $why}")")
    echo "${verdicts[-1]}"
    [ $word != FAILED ]
}

# The number of tests in a stage's file: by its function `count`, or else its calls of `check` and its `--only` flags.
tests_of() { bash -c 'count() { grep -oE "(^| )(check [\"a-zA-Z]|--only )" "$0" | wc -l; }; . tests/stages/lib/results.sh && . "$0" && count' "$1"; }

# The tests that this run has left out, and the stages that it lacks.
print_left() {
    local name file number
    # A test that one stage leaves out may have run in another.
    cat "$all_logs"/*/results.tsv | awk -F '\t' '$1 == "left" { sub(/: .*/, "", $4); left[$3] = $4; next } { ran[$3] }
        END { for (name in left) if (!(name in ran)) print left[name] }' | sort | uniq -c | sort -rn |
        sed -E 's/^ *([0-9]+) (.*)/\1\t\2/' | while IFS=$'\t' read -r number reason; do
        printf '%7s  %s\n' "$number" "$reason"
    done
    [ "$1" != named ] || return 0
    for file in tests/stages/*.sh; do
        name=$(basename "$file" .sh)
        # These stages only repeat tests that are counted above, or test nothing.
        if [ -d "$all_logs/$name" ] || [[ " cargo compare quick yardsticks " == *" $name "* ]]; then continue; fi
        # The program `jepsen` counts the tests of some stages, and the quick tier does not build it.
        number=$(tests_of "$file" 2>/dev/null)
        printf '%7s  stage %s: %s\n' "${number/#0/?}" "$name" "$(sed -n '2s/^# //p' "$file")"
    done
}

# summarize TIER: fails if a stage has failed.
summarize() {
    local verdict name left
    echo "==== summary"
    for verdict in "${verdicts[@]}"; do
        echo "$verdict"
        read -r _ name _ <<<"$verdict"
        results "$name" 'FAILED|FLAKY|again|skipped|note' | awk -F '\t' '{ printf "    %-8s %s: %.300s\n", $1, $3, $4 }'
    done
    left=$(print_left "$1")
    [ -z "$left" ] || printf '%s\n' "Numbers of tests that are left to \`tests/run ci\` and \`tests/run all\`:" "$left"
    total() { cat "$all_logs"/*/results.tsv 2>/dev/null | grep -cE "^($1)"$'\t'; }
    echo "$((SECONDS / 60)) min $((SECONDS % 60)) s, $(total again) second tries; the logs are in $all_logs"
    echo "$(total 'ok|FLAKY') passed, $(total FAILED) failed, $(total skipped) skipped"
    ! grep -q '^FAILED' < <(printf '%s\n' "${verdicts[@]}")
}
