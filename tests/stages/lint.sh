# shellcheck shell=bash
# formats, clippy, shellcheck, go vet, actionlint, the documentation and licences

# A script has a shebang, names its shell for shellcheck, or has a shell's extension.
lint_shell() {
    {
        git grep -lzE '^#!.*[/ ](ba|da)?sh( .*)?$|^# shellcheck shell=' -- ':!*.rs' ':!*.md' ':!*.go'
        git ls-files -z '*.sh' '*.bash'
    } | sort -zu | xargs -0 shellcheck --external-sources
}

# `go vet` compiles the dependencies of a package. So the stages with large packages run it themselves.
lint_go() {
    local unformatted
    unformatted=$(git ls-files -z '*.go' | xargs -0 "$(go env GOROOT)/bin/gofmt" -l)
    [ -z "$unformatted" ] || { echo "error: gofmt would change ${unformatted//$'\n'/ }" && return 1; }
    go vet -C jepsen/porcupine ./...
    go vet -C tests/pods ./...
}

run() {
    local program
    check rustfmt cargo fmt --all --check
    check shellcheck lint_shell
    if go_modules jepsen/porcupine; then check "gofmt and go vet" lint_go; else record skipped 0 "go vet" "it needs Go"; fi
    if program=$(type -P actionlint || conda_program actionlint actionlint=1.7.12); then
        check actionlint "$program"
    else
        record skipped 0 actionlint "micromamba cannot install it"
    fi
    if program=$(cargo_deny); then
        check "cargo deny" "$program" check bans licenses sources
    else
        record skipped 0 "cargo deny" "it cannot be installed here"
    fi
    check clippy cargo clippy --workspace --all-targets --features jepsen/faults --quiet -- -D warnings
    # `cargo install` builds etcdctl without etcdutl's default feature.
    check "clippy without default features" cargo clippy --workspace --no-default-features --lib --bins --examples --quiet -- -D warnings
    # A simulation compiles other code. `--examples` selects the same features of the dependencies as the tests do, so
    # that cargo does not build the dependencies again. There are no examples.
    check "clippy of the simulation" cargo clippy --workspace --bin sim --examples --features sim/simulation --quiet -- -D warnings
    check "clippy of the fuzzer" cargo clippy --workspace --bin fuzz --examples --features fuzz/libfuzzer --quiet -- -D warnings
    check "swapped numbers do not compile" cargo test --package numbering --doc --quiet
    RUSTDOCFLAGS="-D warnings" check rustdoc cargo doc --workspace --no-deps --lib --bins --examples --quiet
}
