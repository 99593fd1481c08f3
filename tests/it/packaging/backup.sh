# shellcheck shell=sh
# Runs the guide's commands for the backup timer beside a running member. CLIENT_PORT is the port of that member.
set -eu
unit_file=etcd-backup.service
backups=/var/lib/etcd-backup

systemctl() {
    [ "$1" = start ] || { command systemctl --root=/ enable "$3" && return; }
    [ "$2.service" = $unit_file ]
    install --directory --mode="$(unit StateDirectoryMode)" "/var/lib/$(unit StateDirectory)"
    capability=$(unit CapabilityBoundingSet | sed s/^CAP_// | tr '[:upper:]' '[:lower:]')
    (load_settings && eval "setpriv --bounding-set=-all,+$capability $(unit ExecStart)")
}

# systemd ignores a wrong key, and only prints a warning.
warnings=$(systemd-analyze verify --man=no /usr/lib/systemd/system/etcd-backup.service /usr/lib/systemd/system/etcd-backup.timer 2>&1)
if echo "$warnings" | grep etcd-backup; then exit 1; fi

eval "$(sed -n '/^## Save a snapshot every day/,/^## /s/^    //p' /usr/share/quorate/server/docs/backups.md |
    sed -e "s/10.0.0.\(.\):2379/127.0.0.\1:$CLIENT_PORT/g" -e 's|/client\.|/server.|g')"
[ -L /etc/systemd/system/timers.target.wants/etcd-backup.timer ]
[ "$(stat -c %a /etc/etcd/backup.env $backups $backups/* | xargs)" = "600 700 600" ]
first=$(echo $backups/*)
etcdctl snapshot verify "$first"
[ "$(etcdctl snapshot get "$first" a --print-value-only)" = 1 ]

echo BACKUP_KEEP=2 >>/etc/etcd/backup.env
systemctl start etcd-backup
[ -e "$first" ]
systemctl start etcd-backup
[ ! -e "$first" ]

# A failed save fails the unit, and deletes no backup.
printf '%s\n' BACKUP_KEEP=1 ETCDCTL_KEY=/etc/etcd/missing.key >>/etc/etcd/backup.env
if systemctl start etcd-backup; then exit 1; fi
[ "$(find $backups -type f | wc -l)" = 2 ]
