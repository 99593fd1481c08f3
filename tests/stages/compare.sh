# shellcheck shell=bash
# the Rust tests that the stage `quick` has left out, with etcd, S3 servers, Go and a browser

run() {
    local names
    [ -d "${all_logs:?}/quick" ] || { echo "error: run this stage after \`quick\`, or run \`cargo\`" && exit 1; }
    use_what_exists
    mapfile -t names < <(awk -F '\t' '$1 == "left" { print "--only=" $3 }' "$all_logs/quick/results.tsv")
    programs | each "${names[@]}" rust
}
