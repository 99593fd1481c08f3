# shellcheck shell=bash
# Hosts at 10.0.0.N, on one bridge. Each is a copy of this system, with its own network and processes. The caller is the build
# machine, and has 10.0.0.100. Its folder `work` has the same path on all hosts.

connect_hosts() {
    ip link set lo up
    ip link add switch type bridge
    ip address add 10.0.0.100/24 dev switch
    ip link set switch up
}

# Process 1 of a host. It knows no package sources, and reaps its orphans.
boot() {
    local copy=${work:?}/copy
    mount -t tmpfs copy "$copy"
    mkdir "$copy"/{upper,work,root}
    mount -t overlay copy -o "lowerdir=/,upperdir=$copy/upper,workdir=$copy/work" "$copy/root"
    cd "$copy/root" || exit
    mount -t proc proc proc
    mount --rbind /dev dev
    mount -t tmpfs empty run
    mkdir -p "./$work" "./$SOFTWARE_DIR" old
    mount --bind "$work" "./$work"
    mount --bind "$SOFTWARE_DIR/.." "./$SOFTWARE_DIR/.."
    rm -rf etc/apt/{apt.conf,apt.conf.d/*,sources.list,sources.list.d/*} var/lib/man-db/auto-update etc/fstab
    install "${checkout:?}/tests/guides/systemctl" usr/local/bin
    install "$checkout/tests/it/packaging/unit.sh" usr/local/lib
    pivot_root . old
    umount --lazy /old
    hostname "host-$1"
    touch "$work/$1.up"
    while :; do sleep 1000 & wait; done
}

# add_host N: starts a new host, which has nothing of ours.
add_host() {
    rm -f "$work/$1.up"
    unshare --net --mount --uts --pid --fork bash -ec "$(declare -f boot); boot $1" 2>>"${logs:?}/hosts.txt" &
    await test -e "$work/$1.up"
    pgrep -P $! >"$work/$1.pid"
    disown
    ip link add "host-$1" type veth peer name eth0 netns "$(<"$work/$1.pid")"
    ip link set "host-$1" master switch up
    on "$1" "ip link set lo up && ip link set eth0 address 02:00:00:00:00:0$1 up && ip address add 10.0.0.$1/24 dev eth0"
}

# lose_host N: cuts the host off, and ends it with its disk.
lose_host() {
    keep_journal "$1"
    ip link delete "host-$1"
    kill -KILL "$(<"$work/$1.pid")"
}

keep_journal() { on "$1" 'cat /var/log/journal.txt' >>"${logs:?}/journal-$1.txt" 2>/dev/null || true; }

# on N COMMANDS: runs commands as root, after those in `profile`, until one fails.
on() { ssh -n "root@10.0.0.$1" "set -e; ${profile:-}"$'\n'"$2"; }

# await COMMAND...: repeats a command until it succeeds, and prints its last output.
await() {
    local end=$((SECONDS + 240)) output
    until output=$("$@" 2>&1); do
        [ $SECONDS -lt $end ] || { echo "never succeeds: $*"$'\n'"$output" >&2 && return 1; }
        sleep 0.5
    done
    [ -z "$output" ] || echo "$output"
}

# refused TEXT COMMAND...: the command fails, and prints this text.
refused() {
    local output
    if output=$("${@:2}" 2>&1); then echo "not refused: ${*:2}" >&2 && return 1; fi
    echo "$output"
    [[ $output = *"$1"* ]]
}

# block GUIDE HEADING [NUMBER]: prints a block of commands in a chapter. The first has the number 1.
block() {
    awk -v RS= -v heading="$2" -v wanted="${3:-1}" '
        /^#/ { is_inside = substr($0, index($0, " ") + 1) == heading }
        is_inside && /^    / && ++seen == wanted { print; is_found = 1 }
        END { if (!is_found) print "echo the guide lacks a block of: " heading "; false" }' "$checkout/server/docs/$1.md"
}
