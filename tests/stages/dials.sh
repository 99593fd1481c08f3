# shellcheck shell=bash
# all 64 combinations of blocked connections between three members, with etcd and with Quorate
#
# The combinations with resets need root, /dev/net/tun and nftables.

run() {
    use_etcd || skip dials "cannot download etcd's modules"
    use_nftables || skip dials "apt-get cannot install nftables"
    programs | each --limit 900 --only in_all_64_combinations rust --ignored
}
