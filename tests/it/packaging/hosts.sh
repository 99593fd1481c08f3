# shellcheck shell=sh
# Hosts that have a distribution's etcd, or had one. Each test is a function that runs on a new copy of the system.
set -eux
export DEBIAN_FRONTEND=noninteractive TMPDIR=/tmp
mount -t tmpfs empty /tmp
# The scripts of the packages must not reach the systemd of the real host.
mount -t tmpfs empty /run

# refused TEXT COMMAND...: the command fails, and prints the text.
refused() {
    text=$1
    shift
    if "$@" >/tmp/refusal 2>&1; then return 1; fi
    cat /tmp/refusal
    grep -qF -- "$text" /tmp/refusal
}

# The owners, modes and contents of the operator's files, and the user.
belongings() {
    find /etc/etcd /var/lib/etcd -printf '%p %U:%G %m\n' | sort
    find /etc/etcd /etc/default /var/lib/etcd -type f -path '*etcd*' -exec md5sum {} + | sort
    id etcd
}
remember() { belongings >/tmp/before; }
unchanged() { belongings | diff /tmp/before -; }

# add_member DATA_DIR: adds data, a neighbour's key and the key of a CA.
add_member() {
    id etcd || useradd --system --user-group etcd
    mkdir -p "$1/member/snap" /etc/etcd/ssl
    echo paid >"$1/member/snap/db"
    chown -R etcd: /var/lib/etcd
    echo key | install --mode=600 --owner=nobody /dev/stdin /etc/etcd/ssl/neighbour.key
    echo key | install --mode=600 /dev/stdin /etc/etcd/ssl/ca.key
}

# stand_in_program VERSION PATH
stand_in_program() { printf '#!/bin/sh\necho "etcd Version: %s"\n' "$1" | install -D /dev/stdin "$2"; }

# debians_etcd VERSION: installs a stand-in, whose purge deletes the same things as that of Debian's package.
debians_etcd() {
    mkdir -p /tmp/etcd/DEBIAN /tmp/etcd/etc/default
    stand_in_program "$1" /tmp/etcd/usr/bin/etcd
    echo '# settings' >/tmp/etcd/etc/default/etcd
    echo /etc/default/etcd >/tmp/etcd/DEBIAN/conffiles
    printf '%s\n' 'Package: etcd-server' "Version: $1" 'Architecture: all' 'Maintainer: none' 'Description: a stand-in' >/tmp/etcd/DEBIAN/control
    install /dev/stdin /tmp/etcd/DEBIAN/postrm <<'END'
#!/bin/sh
[ "$1" != purge ] || { userdel etcd; rm -rf /var/lib/etcd; }
END
    dpkg-deb --build /tmp/etcd /tmp/etcd.deb
    dpkg --install /tmp/etcd.deb
}

# Knows only the installed packages and the named files, and runs no hooks of this host.
apt_get() {
    printf '%s "/dev/null";\n' Dir::Etc::Parts Dir::Etc::Main Dir::Etc::SourceList Dir::Etc::SourceParts >/tmp/apt.conf
    # The index of the manual pages takes long.
    rm -f /var/lib/man-db/auto-update
    APT_CONFIG=/tmp/apt.conf apt-get -y "$@"
}

# fedoras_etcd VERSION: installs a stand-in, with the files of the RPM distributions.
fedoras_etcd() {
    stand_in_program "$1" /tmp/etcd/usr/bin/etcd
    echo ETCD_DATA_DIR=/var/lib/etcd/default.etcd | install -D --mode=644 /dev/stdin /tmp/etcd/etc/etcd/etcd.conf
    printf '%s\n' 'Name: etcd' "Version: $1" 'Release: 1' 'Summary: a stand-in' 'License: none' 'BuildArch: noarch' \
        'AutoReq: no' %description %install 'cp -a /tmp/etcd/. %{buildroot}' \
        %files /usr/bin/etcd '%dir /etc/etcd' '%config(noreplace) /etc/etcd/etcd.conf' >/tmp/etcd.spec
    rpmbuild -bb --quiet --define '_topdir /tmp/rpm' /tmp/etcd.spec
    rpm --install /tmp/rpm/RPMS/noarch/etcd-*.rpm
}

# The order of `dnf swap`: installs ours, then erases etcd. The host's other packages are not in rpm's database.
swap_rpms() { rpm --install --nodeps --replacefiles /mnt/quorate.rpm && rpm --erase etcd; }

data_dir_of_unit() { (load_settings && echo "$ETCD_DATA_DIR"); }

deb_keeps_the_operators_files() {
    debians_etcd 3.5.16
    add_member /var/lib/etcd/default
    echo ETCD_NAME=n1 >>/etc/default/etcd
    remember
    apt_get install /mnt/quorate.deb
    as_unit ExecStartPre
    unchanged
    apt_get purge etcd-server
    unchanged
    mount --bind -o ro /etc/etcd /etc/etcd
    dpkg --install --no-triggers /mnt/quorate.deb
    as_unit ExecStartPre
    apt_get purge quorate
    unchanged
}

deb_refuses_an_old_etcd() {
    debians_etcd 3.3.25
    refused 'This host has etcd-server 3.3.25' apt_get install /mnt/quorate.deb
    etcd --version | grep -F 3.3.25
}

unit_starts_no_empty_member_beside_data() {
    dpkg --install --no-triggers /mnt/quorate.deb
    as_unit ExecStartPre
    for place in /var/lib/etcd/default.etcd /var/lib/etcd/data /var/lib/etcd; do
        add_member $place
        refused "set ETCD_DATA_DIR=$place in" as_unit ExecStartPre
        echo ETCD_DATA_DIR=$place >/etc/etcd/etcd.env
        as_unit ExecStartPre
        rm /etc/etcd/etcd.env
        mv $place/member $place/member.old
        as_unit ExecStartPre
    done
    echo ETCD_KEY_FILE=/etc/etcd/ssl/ca.key >/etc/etcd/etcd.env
    as_unit ExecStartPre 2>&1 | grep -F 'cannot read /etc/etcd/ssl/ca.key'
}

rpm_keeps_the_operators_files() {
    fedoras_etcd 3.5.13
    add_member /var/lib/etcd/default.etcd
    echo ETCD_NAME=n1 >>/etc/etcd/etcd.conf
    remember
    swap_rpms
    as_unit ExecStartPre
    [ "$(data_dir_of_unit)" = /var/lib/etcd/default.etcd ]
    unchanged
    mount --bind -o ro /etc/etcd /etc/etcd
    rpm --reinstall --nodeps /mnt/quorate.rpm
    umount /etc/etcd
    rpm --erase quorate
    unchanged
}

rpm_refuses_an_old_etcd() {
    fedoras_etcd 3.3.11
    refused 'This host has etcd 3.3.11' swap_rpms
    etcd --version | grep -F 3.3.11
}

rpm_notices_the_settings_of_an_erased_etcd() {
    fedoras_etcd 3.5.13
    echo ETCD_DATA_DIR=/data/etcd >>/etc/etcd/etcd.conf
    rpm --erase etcd
    rpm --install --nodeps /mnt/quorate.rpm
    refused 'are in /etc/etcd/etcd.conf.rpmsave' as_unit ExecStartPre
}
