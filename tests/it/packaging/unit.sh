# shellcheck shell=sh
# Does what systemd would do with the installed unit.

unit_file=etcd.service
unit() { sed -n "s/^$1=//p" "/usr/lib/systemd/system/$unit_file"; }

# Exports the variables of the unit.
load_settings() {
    set -a
    eval "$(unit Environment | sed 's/%H/host/')"
    for file in $(unit EnvironmentFile); do
        # shellcheck source=/dev/null
        [ ! -e "${file#-}" ] || . "${file#-}"
    done
    set +a
}

# command_of KEY: prints the commands of the unit. Each runs as the unit's user, unless it has the prefix `+`.
command_of() {
    unit "$1" | sed -e "s|^/|setpriv --reuid=$(unit User) --regid=$(unit User) --init-groups --pdeathsig KILL /|" -e 's/^-\{0,1\}+//'
}

# as_unit KEY: runs these commands, until one fails.
as_unit() { (load_settings && eval "$(command_of "$1" | sed 's/$/ || exit/')"); }
