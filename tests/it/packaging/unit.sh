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

# command_of KEY: prints a command of the unit, so that it runs as the unit's user.
command_of() { echo "setpriv --reuid=$(unit User) --regid=$(unit User) --init-groups --pdeathsig KILL $(unit "$1")"; }

# as_unit KEY: runs a command of the unit.
as_unit() { (load_settings && eval "$(command_of "$1")"); }
