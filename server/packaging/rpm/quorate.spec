# The script `build` defines the values that are not here.
Name: quorate
Version: %{version_of_quorate}
Release: 1
Summary: etcd-compatible key-value store
License: Apache-2.0
Provides: etcd = %{version_of_etcd}
Conflicts: etcd
Requires: systemd
# The programs are as cargo built them.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# The same files give the same package.
%global _buildhost reproducible
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

%description
The server etcd, and the tools etcdctl and etcdutl.

%install
cp -a %{files_of_quorate}/. %{buildroot}

# Like the Debian package, these never start or restart a member.
%post
systemd-sysusers etcd.conf
# An existing folder belongs to the operator.
[ -e /etc/etcd ] || install --directory --mode=2750 --group=etcd /etc/etcd
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl disable --now etcd-backup.timer etcd; fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi

# Refuses a host whose etcd is too old to adopt. rpm runs this before it changes any package.
%pretrans -p <lua>
local etcd = posix.access("/usr/bin/etcd", "x") and io.popen("/usr/bin/etcd --version 2>/dev/null")
local version = etcd and etcd:read("*a"):match("etcd Version: (%%S+)")
if version and rpm.vercmp(version, "3.4") < 0 then
    error("This host has etcd " .. version .. ". Quorate can adopt only the data of etcd 3.4 or later, so nothing was changed. " ..
        "Upgrade etcd first. Or save a snapshot, remove etcd, install this package, and restore the snapshot.", 0)
end

%files
# The settings of the distribution's etcd. Because both packages name this file, it stays when ours replaces that one.
%ghost %config(noreplace) %attr(600,root,root) /etc/etcd/etcd.conf
/usr/bin/*
/usr/lib/quorate
/usr/lib/systemd/system/etcd.service
/usr/lib/systemd/system/etcd-backup.service
/usr/lib/systemd/system/etcd-backup.timer
/usr/lib/sysusers.d/etcd.conf
/usr/share/bash-completion/completions/*
/usr/share/doc/quorate
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man1/*
/usr/share/quorate
/usr/share/zsh/vendor-completions/*
