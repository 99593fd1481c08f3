//! Metrics that etcd does not have. Their names begin with `quorate_`.

metrics! {
    /// Metrics `quorate_*`, about parts that only this server has.
    Own {
        data_differs: gauge "quorate_data_differs" "Whether this member's data differs from its leader's or from the majority's: 1 yes, 0 no.";
        data_damaged: gauge "quorate_data_damaged" "Whether a checksum of this member's stored data has failed: 1 yes, 0 no.";
        fenced: gauge "quorate_member_fenced" "Whether this member refuses clients because it cannot trust its data: 1 yes, 0 no.";
        repairs: counter "quorate_repairs_total" "Repairs in which this member has replaced its damaged data by that of the others. A restart keeps the count.";
        data_check_progress: real "quorate_data_check_progress_ratio" "The part of the stored data that the current round of the background check has compared. An estimate. 1: the round has ended.";
        data_check_rounds: gauge "quorate_data_check_rounds" "Rounds of the background check that the cluster has finished.";
        data_check_complete: gauge "quorate_data_check_complete_seconds" "Unix time of the end of the last round that compared all data of all members. 0: there was none.";
        data_check_suspects: gauge "quorate_data_check_suspects" "Members whose stored data may be wrong. The background check waits at the difference while this is above 0.";
        data_check_read_bytes: counter "quorate_data_check_read_bytes_total" "Bytes that this member has read for the background check, as --data-check-rate counts them.";
        disk_full: gauge "quorate_disk_full" "Whether this member refuses writes because its disk is full: 1 yes, 0 no.";
        log_disk_hangs: gauge "quorate_log_disk_hangs" "Whether the disk of the Raft log has not answered for two election timeouts, and at least two seconds: 1 yes, 0 no.";
        archived_until: gauge "quorate_archive_complete_until_seconds" "Unix time of the newest second that the archive can restore. 0: this member knows none.";
        archive_lag: real "quorate_archive_lag_seconds" "The age of the newest second that the archive can restore. 0 if the cluster has no archive.";
        archive_interval: real "quorate_archive_interval_seconds" "The value of --archive-interval. 0: this member has no --archive.";
        archive_suspect_since: gauge "quorate_archive_suspect_since_seconds" "On the leader: Unix time at which the branch of the archive began, if it may lack data of an earlier branch and did not begin with a restore. Otherwise 0.";
        archive_damaged: counter "quorate_archive_damaged_states_total" "Base backups in the archive that this member found damaged or deleted.";
        archive_failing: gauge "quorate_archive_failing" "Whether this member leads and cannot write to the archive: 1 yes, 0 no.";
        archive_failures: counter "quorate_archive_failures_total" "Failed uploads to the archive.";
        archive_overdue: gauges "quorate_archive_overdue_seconds" ["Duty"] "On the leader: for how long a task of the archive has been due, if it has failed or takes too long. Otherwise 0.";
        archive_error: gauges "quorate_archive_error" ["Duty", "Error"] "1 for an overdue task of the archive, with the code of the store's last error.";
        archive_gaps: counter "quorate_archive_gaps_total" "Gaps in the archive, because the object store was away for too long, or has lost entries.";
        database_file_missing: gauge "quorate_database_file_missing" "Whether this member has given up its copy of the data at member/snap/db: 1 yes, 0 no.";
        findings: gauges "quorate_findings" ["Check", "Severity"] "The number of this member's findings about the cluster, as etcdctl doctor would report them.";
        examined: gauge "quorate_findings_time_seconds" "Unix time of the examination that quorate_findings reports. 0: there was none.";
        certificate_end: gauges "quorate_certificate_end_seconds" ["Use"] "Unix time at which a certificate of this member ends.";
        client_certificate_end: gauges "quorate_client_certificate_end_seconds" ["Client"] "Unix time at which a certificate of a client ends, for the 16 that end first. The label is a stand-in for its name.";
        snapshot_sent: gauge "quorate_snapshot_complete_seconds" "Unix time at which this process last sent a whole snapshot to a client. 0: never.";
        log_bytes: gauge "quorate_log_size_in_bytes" "Size of the Raft log's files.";
        missing_entries: gauges "quorate_peer_missing_entries" ["To"] "Entries of the Raft log that a peer has not stored yet. Only the leader knows this.";
        prefix_bytes: gauges "quorate_prefix_size_in_bytes" ["Prefix"] "Size of the newest values under a prefix of --prefix-quotas, with their keys.";
        prefix_keys: gauges "quorate_prefix_keys" ["Prefix"] "Number of keys with a prefix of --prefix-quotas.";
        prefix_limit_bytes: gauges "quorate_prefix_quota_in_bytes" ["Prefix"] "Limit for the size under a prefix of --prefix-quotas. 0: no limit.";
        prefix_writes: counters "quorate_prefix_writes_total" ["Prefix"] "Changes of keys with a prefix of --prefix-quotas, by clients of all members.";
        request_bytes: gauges "quorate_request_memory_in_bytes" ["Class"] "Memory that open requests have taken, of --request-memory.";
        requests_waiting: gauges "quorate_requests_waiting" ["Class"] "Requests that wait for memory.";
        requests_refused: counters "quorate_requests_refused_total" ["Class"] "Requests that were refused because they got no memory. Only watches and other calls without an end are refused; the others wait.";
        streams_reset: counter "quorate_stalled_streams_reset_total" "Streams that were ended because their client took or sent nothing while other requests waited.";
        audit_lost_lines: counter "quorate_audit_lost_lines_total" "Lines that are missing in the audit log.";
        memtable_bytes: gauge "quorate_rocksdb_memtable_size_in_bytes" "Size of the changes of the state that are in memory, and on disk only in the Raft log.";
        flushes: gauge "quorate_rocksdb_running_flushes" "Running flushes of the state to disk.";
        compactions: gauge "quorate_rocksdb_running_compactions" "Running compactions of the state's files.";
        compaction_pending_bytes: gauge "quorate_rocksdb_pending_compaction_bytes" "Bytes of the state's files that wait for their compaction. An estimate.";
        delays_writes: gauge "quorate_rocksdb_delays_writes" "Whether writes wait for flushes or compactions: 1 yes, 0 no.";
    }
}
