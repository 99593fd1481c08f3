# shellcheck shell=bash
# the stages `quick` and `compare` in one pass

run() {
    use_what_exists
    programs | each rust
}
