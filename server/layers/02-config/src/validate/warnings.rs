//! Warns of flags that are accepted, but are risky, have no effect, or are replaced by another value.

use std::collections::BTreeSet;

use proto::peer::MESSAGE_BYTES_MAX;

use crate::LARGE_QUOTA_BYTES;
use crate::flags::Flags;
use crate::gates::Gate;
use crate::parse::Note;
use crate::value::GoDuration;

const RECOMMENDED_REQUEST_BYTES: u64 = 10 * 1024 * 1024;
/// The maximum size of a request. A message between members has 4 MiB more, for shorter requests in the same message.
const REQUEST_BYTES_MAX: u64 = MESSAGE_BYTES_MAX as u64 - (4 << 20);

/// Warns of settings that fit together badly.
pub(super) fn of_combinations(flags: &Flags, notes: &mut Vec<Note>) {
    if flags.listen_client_http_urls.0.is_empty() {
        notes.push(Note::warning(
            "Running http and grpc server on single port. This is not recommended for production.",
            "",
        ));
    }
    let on = |gate| flags.feature_gates.enabled(gate);
    if on(Gate::LeaseCheckpoint) && !on(Gate::LeaseCheckpointPersist) {
        notes.push(Note::warning(
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate LeaseCheckpointPersist",
            "",
        ));
    }
    let has_any = !flags.cert_file.is_empty() || !flags.key_file.is_empty();
    if flags.auto_tls && has_any {
        notes.push(Note::warning("ignoring client auto TLS since certs given", ""));
    }
    for url in flags.listen_client_urls.0.iter().filter(|url| !url.is_tls()) {
        if has_any {
            notes.push(Note::warning(
                "scheme is http or unix while key and cert files are present; ignoring key and cert files",
                url.to_string(),
            ));
        }
        if flags.client_cert_auth {
            notes.push(Note::warning(
                "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL",
                url.to_string(),
            ));
        }
    }
}

/// Warns of single values, and replaces those that are out of range. `set` has the names of the given flags.
pub(super) fn of_values(flags: &mut Flags, set: &BTreeSet<String>, notes: &mut Vec<Note>) {
    if flags.name == "default" {
        notes.push(Note::warning(
            "it isn't recommended to use default name, please set a value for --name. Note that etcd might run into issue when multiple members have the same default name",
            "default",
        ));
    }
    if flags.max_request_bytes > RECOMMENDED_REQUEST_BYTES {
        notes.push(Note::warning("exceeded recommended request limit", flags.max_request_bytes.to_string()));
    }
    if flags.max_request_bytes > REQUEST_BYTES_MAX {
        flags.max_request_bytes = REQUEST_BYTES_MAX;
        notes.push(Note::warning(
            "--max-request-bytes is more than members can send each other; requests above this size are refused",
            REQUEST_BYTES_MAX.to_string(),
        ));
    }
    if flags.quota_backend_bytes > LARGE_QUOTA_BYTES {
        notes.push(Note::warning("quota exceeds the maximum value", flags.quota_backend_bytes.to_string()));
    }
    if !(4..=31).contains(&flags.bcrypt_cost) {
        notes.push(Note::warning(
            "use default bcrypt cost instead of the invalid given cost",
            flags.bcrypt_cost.to_string(),
        ));
        flags.bcrypt_cost = 10;
    }
    let least = GoDuration::read("5s").expect("a duration");
    for (flag, timeout) in
        [("raft-read", &mut flags.raft_read_timeout), ("raft-write", &mut flags.raft_write_timeout)]
    {
        if *timeout < least {
            *timeout = least;
            notes.push(Note::info(&format!("{flag}-timeout increased to minimum value: {least}"), ""));
        }
    }
    const WITHOUT_EFFECT: &[&str] =
        &["max-wals", "backend-bbolt-freelist-type", "backend-batch-interval", "backend-batch-limit"];
    for flag in WITHOUT_EFFECT.iter().filter(|flag| set.contains(**flag)) {
        notes.push(Note::warning("this flag has no effect on this storage engine", format!("--{flag}")));
    }
    const IN_ETCDS_WORDS: &[(&str, &str)] = &[
        ("bootstrap-defrag-threshold-megabytes", "Skipping defragmentation: this storage engine needs none"),
        ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
        (
            "v2-deprecation",
            "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, \
             ignoring user input, except that --adopt may then drop keys of the v2 API.",
        ),
    ];
    for (_, text) in IN_ETCDS_WORDS.iter().filter(|(flag, _)| set.contains(*flag)) {
        notes.push(Note::warning(text, ""));
    }
}
