# Alerts for Prometheus. `server/docs/monitor.md#set-up-prometheus` explains how to load them.
#
# The alerts of the group `etcd` have the names and severities of etcd's own alerts, so that existing routes and
# silences apply to them. All alerts select the targets by a job name that contains `etcd`. The annotation
# `runbook` is the path at which the packages and images have the alert's runbook.
groups:
  - name: etcd
    rules:
      - alert: etcdMembersDown
        # The second part finds members that answer Prometheus, but not the other members.
        expr: |
          sum by (cluster, namespace, job) (1 - up{job=~".*etcd.*"}) > 0
          or
          sum by (cluster, namespace, job) (
            max by (cluster, namespace, job, Remote) (
              etcd_network_known_peers{job=~".*etcd.*"} - etcd_network_active_peers{job=~".*etcd.*"}
            )
          ) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Members are down or cannot be reached.
          runbook: /usr/share/quorate/server/docs/runbooks.md#replace-a-dead-member
          description: >-
            {{ $value }} members of {{ $labels.job }} are down or cannot be reached by the others. Start them again,
            or replace them.

      - alert: etcdInsufficientMembers
        expr: |
          sum by (cluster, namespace, job) (up{job=~".*etcd.*"})
          < floor(count by (cluster, namespace, job) (up{job=~".*etcd.*"}) / 2) + 1
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: The cluster has no majority.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-majority-is-lost
          description: >-
            Only {{ $value }} members of {{ $labels.job }} run, which is no majority. The cluster accepts no writes.

      - alert: etcdNoLeader
        expr: etcd_server_has_leader{job=~".*etcd.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A member knows no leader.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-majority-is-lost
          description: >-
            The member {{ $labels.instance }} of {{ $labels.job }} knows no leader. It answers only serializable
            reads.

      - alert: etcdHighNumberOfLeaderChanges
        expr: |
          max by (cluster, namespace, job) (
            increase(etcd_server_leader_changes_seen_total{job=~".*etcd.*"}[15m])
          ) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The leader changes often.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            The leader of {{ $labels.job }} changed {{ $value | humanize }} times in 15 minutes. Check the disks, the
            CPUs and the network of the members.

      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |
          100 * sum by (cluster, namespace, job, instance, grpc_service, grpc_method) (
            rate(grpc_server_handled_total{
              job=~".*etcd.*",
              grpc_code=~"DataLoss|DeadlineExceeded|FailedPrecondition|Internal|ResourceExhausted|Unavailable|Unknown"
            }[5m])
          )
          / sum by (cluster, namespace, job, instance, grpc_service, grpc_method) (
            rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])
          ) > 1
        for: 10m
        labels:
          severity: warning
        annotations: &failed_requests_text
          summary: Many requests fail.
          runbook: /usr/share/quorate/server/docs/runbooks.md#requests-fail
          description: >-
            {{ $value | humanize }} % of the requests {{ $labels.grpc_method }} to {{ $labels.instance }} of
            {{ $labels.job }} fail.

      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |
          100 * sum by (cluster, namespace, job, instance, grpc_service, grpc_method) (
            rate(grpc_server_handled_total{
              job=~".*etcd.*",
              grpc_code=~"DataLoss|DeadlineExceeded|FailedPrecondition|Internal|ResourceExhausted|Unavailable|Unknown"
            }[5m])
          )
          / sum by (cluster, namespace, job, instance, grpc_service, grpc_method) (
            rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])
          ) > 5
        for: 5m
        labels:
          severity: critical
        annotations: *failed_requests_text

      - alert: etcdGRPCRequestsSlow
        # Unlike grpc_server_handling_seconds, this metric exists without `--metrics=extensive`.
        expr: |
          histogram_quantile(0.99, sum by (cluster, namespace, job, instance, type, le) (
            rate(etcd_server_request_duration_seconds_bucket{job=~".*etcd.*", type!="Compaction"}[5m])
          )) > 0.15
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Requests are slow.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            1 % of the requests {{ $labels.type }} to {{ $labels.instance }} of {{ $labels.job }} take longer than
            {{ $value | humanizeDuration }}.

      - alert: etcdMemberCommunicationSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The network between members is slow.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            1 % of the round trips from {{ $labels.instance }} of {{ $labels.job }} to the member {{ $labels.To }}
            take longer than {{ $value | humanizeDuration }}.

      - alert: etcdHighNumberOfFailedProposals
        expr: increase(etcd_server_proposals_failed_total{job=~".*etcd.*"}[15m]) > 5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Writes fail.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            {{ $value | humanize }} writes through {{ $labels.instance }} of {{ $labels.job }} failed in 15 minutes,
            because the cluster did not commit them in time.

      - alert: etcdHighFsyncDurations
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations: &slow_disk
          summary: The disk of the Raft log is slow.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            1 % of the syncs of the Raft log on {{ $labels.instance }} of {{ $labels.job }} take longer than
            {{ $value | humanizeDuration }}. Every write waits for such a sync on a majority of the members.

      - alert: etcdHighFsyncDurations
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 1
        for: 10m
        labels:
          severity: critical
        annotations: *slow_disk

      - alert: etcdHighCommitDurations
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Writes are applied slowly.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            1 % of the groups of writes take longer than {{ $value | humanizeDuration }} until {{ $labels.instance }}
            of {{ $labels.job }} has applied them.

      - alert: etcdDatabaseQuotaLowSpace
        # The quota limits the size in use. Deleted data that is still on the disk does not count.
        expr: |
          100 * etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"}
          / etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 95
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The database almost reaches its quota.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-quota-is-full
          description: >-
            The database of {{ $labels.instance }} of {{ $labels.job }} uses {{ $value | humanize }} % of its quota.
            Above it, the cluster refuses writes. Delete and compact keys, or raise --quota-backend-bytes.

      - alert: etcdExcessiveDatabaseGrowth
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"}[4h], 4 * 60 * 60)
          > etcd_server_quota_backend_bytes{job=~".*etcd.*"}
          and etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The database grows fast.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-quota-is-full
          description: >-
            If the database of {{ $labels.instance }} of {{ $labels.job }} continues to grow as in the last four
            hours, it exceeds its quota within the next four.

      - alert: etcdDatabaseHighFragmentationRatio
        expr: |
          etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"}
          / etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"} < 0.5
          and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"} > 100 * 1024 * 1024
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Most of the database on the disk is deleted data.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            Only {{ $value | humanizePercentage }} of the database of {{ $labels.instance }} of {{ $labels.job }} is
            in use. The server removes deleted data by itself. To do this now, run `etcdctl defrag`.

  - name: quorate
    rules:
      - alert: quorateDataDiffers
        expr: quorate_data_differs{job=~".*etcd.*"} > 0
        labels:
          severity: critical
        annotations:
          summary: A member has other data than its leader or the majority.
          runbook: /usr/share/quorate/server/docs/runbooks.md#a-member-reports-corruption
          description: >-
            The data of {{ $labels.instance }} of {{ $labels.job }} differs from its leader's or from the majority's.
            The member refuses clients. If its log names a majority, it also names the next step.

      - alert: quorateDataDamaged
        expr: quorate_data_damaged{job=~".*etcd.*"} > 0
        labels:
          severity: critical
        annotations:
          summary: A member has a damaged file.
          runbook: /usr/share/quorate/server/docs/runbooks.md#a-file-is-damaged
          description: >-
            A checksum of {{ $labels.instance }} of {{ $labels.job }} has failed. The member refuses clients, unless no
            other one can serve them. It repairs itself, or its log says why it does not.

      - alert: quorateMemberRepaired
        expr: increase(quorate_repairs_total{job=~".*etcd.*"}[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: A member has repaired itself.
          runbook: /usr/share/quorate/server/docs/runbooks.md#a-file-is-damaged
          description: >-
            {{ $labels.instance }} of {{ $labels.job }} has found damaged data, and got its data from the other members.
            Check its disk.

      - alert: quorateStoredDataDiffers
        expr: max by (cluster, namespace, job) (quorate_data_check_suspects{job=~".*etcd.*"}) > 0
        labels:
          severity: critical
        annotations:
          summary: Members have different stored data.
          runbook: /usr/share/quorate/server/docs/runbooks.md#a-member-reports-corruption
          description: >-
            The background check of {{ $labels.job }} has found a row that differs between members. The leader's log
            names the members and the row. Without a majority there is no alarm until all voters answer.

      - alert: quorateAlarmRaised
        expr: |
          max by (cluster, namespace, job, server_id, alarm_type) (
            etcd_debugging_server_alarms{job=~".*etcd.*"}
          ) > 0
        labels:
          severity: critical
        annotations:
          summary: The cluster has an alarm.
          runbook: /usr/share/quorate/server/docs/runbooks.md#requests-fail
          description: >-
            The member {{ $labels.server_id }} of {{ $labels.job }} has the alarm {{ $labels.alarm_type }}. Until the
            cause is removed and `etcdctl alarm disarm` was called, the cluster refuses writes.

      - alert: quorateArchiveFails
        expr: increase(quorate_archive_failures_total{job=~".*etcd.*"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The log cannot be archived.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-archive-fails
          description: >-
            For 10 minutes, {{ $labels.instance }} of {{ $labels.job }} could not write to the archive. Its log has the
            reason. The Raft log keeps the missing entries until it has 1 GiB.

      - alert: quorateArchiveIsBehind
        expr: >-
          quorate_archive_lag_seconds{job=~".*etcd.*"} > 3 * quorate_archive_interval_seconds{job=~".*etcd.*"} + 60
          and quorate_archive_interval_seconds{job=~".*etcd.*"} > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The archive makes no progress.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-archive-fails
          description: >-
            For {{ $labels.instance }} of {{ $labels.job }}, the newest second in the archive is
            {{ $value | humanizeDuration }} old. Later writes have no backup. `etcdctl doctor` names the cause.

      - alert: quorateArchiveDutyIsOverdue
        expr: max by (cluster, namespace, job, Duty) (quorate_archive_overdue_seconds{job=~".*etcd.*"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A task of the archive is overdue.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-archive-fails
          description: >-
            The task {{ $labels.Duty }} of {{ $labels.job }} has been due for {{ $value | humanizeDuration }}.
            {{ with printf "quorate_archive_error{job=%q,namespace=%q,Duty=%q}" $labels.job $labels.namespace $labels.Duty | query }}The
            last error is: {{ . | first | label "Error" }}.{{ end }} `etcdctl doctor` has the details.

      - alert: quorateArchiveIsSuspect
        expr: time() - quorate_archive_suspect_since_seconds{job=~".*etcd.*"} < 86400
        labels:
          severity: critical
        annotations:
          summary: The cluster may have lost its data.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-archive-has-a-suspect-branch
          description: >-
            {{ $labels.instance }} of {{ $labels.job }} has begun a branch of the archive that may lack data of an earlier
            one, and nobody has restored it. `etcdctl doctor` names the branch that has the data.

      - alert: quorateArchiveWasDamaged
        expr: increase(quorate_archive_damaged_states_total{job=~".*etcd.*"}[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: A base backup in the archive is damaged or deleted.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-archive-fails
          description: >-
            {{ $labels.instance }} of {{ $labels.job }} has found the newest base backup damaged or deleted, and replaces
            it. Check the object store and the rules of the bucket, and run `etcdutl snapshot verify` on the archive.

      - alert: quorateArchiveHasGap
        expr: increase(quorate_archive_gaps_total{job=~".*etcd.*"}[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: The archive has a gap.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-archive-fails
          description: >-
            The object store has lost log entries, or was away for so long that {{ $labels.instance }} of {{ $labels.job }}
            no longer had them. One cannot go back to the time of the gap. `etcdutl snapshot list` shows it.

      - alert: quorateDiskFull
        expr: quorate_disk_full{job=~".*etcd.*"} > 0
        labels:
          severity: critical
        annotations:
          summary: The disk of a member is full.
          runbook: /usr/share/quorate/server/docs/runbooks.md#a-disk-is-full
          description: >-
            The disk of {{ $labels.instance }} of {{ $labels.job }} is full. The member refuses writes until the disk
            has free space again.

      - alert: quorateDatabaseFileIsMissing
        expr: quorate_database_file_missing{job=~".*etcd.*"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A member has no copy of its data in etcd's format.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-database-file-has-no-data
          description: >-
            {{ $labels.instance }} of {{ $labels.job }} has given up the file member/snap/db, so scripts that copy it
            fail. Its log has the cause.

      - alert: quorateLogDiskHangs
        expr: max_over_time(quorate_log_disk_hangs{job=~".*etcd.*"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: The disk of the Raft log hangs.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            Within the last 10 minutes, the disk of the Raft log of {{ $labels.instance }} of {{ $labels.job }} did
            not answer for more than two seconds. Such a member hands the leadership over, if the disks of a majority
            work.

      - alert: quorateWritesDelayed
        expr: avg_over_time(quorate_rocksdb_delays_writes{job=~".*etcd.*"}[10m]) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of the state is too slow for the writes.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            The member {{ $labels.instance }} of {{ $labels.job }} delays writes, because its disk is behind with
            flushes and compactions.

      - alert: quorateRequestsWaitForMemory
        expr: avg_over_time(quorate_requests_waiting{job=~".*etcd.*"}[5m]) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Requests wait for memory.
          runbook: /usr/share/quorate/server/docs/runbooks.md#too-many-requests
          description: >-
            Requests of the class {{ $labels.Class }} wait at {{ $labels.instance }} of {{ $labels.job }}. A client sends
            many large requests, or does not read its responses.

      - alert: quoratePeerBehind
        expr: quorate_peer_missing_entries{job=~".*etcd.*"} > 10000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A member does not catch up.
          runbook: /usr/share/quorate/server/docs/runbooks.md#the-cluster-is-slow
          description: >-
            The member {{ $labels.To }} of {{ $labels.job }} lacks {{ $value }} entries of the Raft log. It is down,
            or its disk or network is too slow.

      - alert: quorateFindingIsFault
        expr: max by (cluster, namespace, job, Check) (quorate_findings{job=~".*etcd.*", Severity="fault", Check!="certificate"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A member has found a fault in its cluster.
          runbook: /usr/share/quorate/server/docs/runbooks.md#before-you-begin
          description: >-
            The check {{ $labels.Check }} fails in {{ $labels.job }}. `etcdctl doctor` names the member and the next
            step.

      # A mixed cluster always has the finding not-checked. The other excluded checks have alerts of their own.
      - alert: quorateFindingIsWarning
        expr: |
          max by (cluster, namespace, job, Check) (
            quorate_findings{job=~".*etcd.*", Severity="warning", Check!~"not-checked|backup|certificate|client-certificate"}
          ) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: A member has found something that can fail.
          runbook: /usr/share/quorate/server/docs/runbooks.md#before-you-begin
          description: >-
            The check {{ $labels.Check }} warns in {{ $labels.job }}. `etcdctl doctor` names the member and the next
            step.

      # The members judge by the validity of each certificate, so a short-lived one does not fire all the time.
      - alert: quorateCertificateEnds
        expr: max by (cluster, namespace, job, Check) (quorate_findings{job=~".*etcd.*", Severity="warning", Check=~".*certificate"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations: &certificate
          summary: A certificate of a member, of a CA or of a client ends soon.
          runbook: /usr/share/quorate/server/docs/runbooks.md#before-you-begin
          description: >-
            A certificate in {{ $labels.job }} ends soon, or has ended. `etcdctl doctor` names its file or its client.

      - alert: quorateCertificateEnds
        expr: max by (cluster, namespace, job, Check) (quorate_findings{job=~".*etcd.*", Severity="fault", Check="certificate"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations: *certificate

      # A restart resets the time, so this reads a week of samples. The second part spares a cluster that is younger.
      - alert: quorateNoRecentSnapshot
        expr: |
          time() - max by (cluster, namespace, job) (max_over_time(quorate_snapshot_complete_seconds{job=~".*etcd.*"}[7d])) > 7 * 86400
          and
          time() - min by (cluster, namespace, job) (min_over_time(process_start_time_seconds{job=~".*etcd.*"}[7d])) > 7 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: No snapshot was saved for a week.
          runbook: /usr/share/quorate/server/docs/runbooks.md#before-you-begin
          description: >-
            No member of {{ $labels.job }} has sent a whole snapshot in the last seven days. Check the backup job.
