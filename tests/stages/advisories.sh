# shellcheck shell=bash
# known vulnerabilities of the dependencies, by the database of RustSec

run() {
    local program
    program=$(cargo_deny) || skip advisories "cargo-deny cannot be installed here"
    "$program" fetch db || skip advisories "the database cannot be downloaded"
    check advisories "$program" check --disable-fetch advisories
}
