# shellcheck shell=bash
# rolling upgrades from our last release under load, which raise no alarm

# The commit of the last release.
released=37bc1245

run() {
    git cat-file -e "$released^{commit}" 2>/dev/null || skip upgrade "the history lacks the release $released"
    RELEASED_ETCD_BIN=$(.ci/release "$released")
    export RELEASED_ETCD_BIN EARLIER_ETCD_BINS=$RELEASED_ETCD_BIN
    programs | each --only the_last_release_is_upgraded --only beside_the_last_release --only between_releases_raise_no_alarm rust --ignored
}
