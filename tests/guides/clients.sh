# shellcheck shell=bash
# The clients of the cluster: a writer and kube-apiserver on the build machine, and Patroni on host 9.

endpoints=https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379

# Gives the writer its new files, all at once.
give_files_to_writer() {
    local folder
    folder=$(mktemp -d "${work:?}/writer.XXXX")
    cp ~/etcd-pki/shop/* "$folder"
    echo "$folder" >"$work/writer.new" && mv "$work/writer.new" "$work/writer"
}

as_writer() {
    local folder
    folder=$(<"$work/writer")
    etcdctl --endpoints=$endpoints --cacert="$folder/ca.crt" --cert="$folder/shop.crt" --key="$folder/shop.key" "$@"
}

# Writes one key after the other. The file `writes` gets the step, the key and the result. A write has two tries, because the
# first one may be on its way to a member that dies.
write_all_the_time() {
    local number=0 key step result
    while :; do
        key=app/$((++number))
        step=$(<"$work/step")
        if as_writer put "$key" x; then result=written; elif as_writer put "$key" x; then result=repeated; else result=failed; fi
        [ $result = written ] || step=$(<"$work/step")
        echo "$step $key $result" >>"${logs:?}/writes"
        sleep 0.3
    done >/dev/null 2>>"${logs:?}/writer.txt"
}

has_written() { grep -q "^$(<"$work/step") .* written" "$logs/writes"; }

start_apiserver() {
    local files=$work/apiserver
    rm -rf "$files" && cp -r ~/etcd-pki/apiserver "$files"
    [ -e "$work/accounts.key" ] || openssl genrsa -out "$work/accounts.key" 2048
    echo 'token,admin,1,"system:masters"' >"$work/tokens.csv"
    "$SOFTWARE_DIR/kube-apiserver" --etcd-servers=$endpoints --etcd-cafile="$files/ca.crt" \
        --etcd-certfile="$files/apiserver.crt" --etcd-keyfile="$files/apiserver.key" \
        --service-account-{key,signing-key}-file="$work/accounts.key" --service-account-issuer=https://tests.invalid \
        --token-auth-file="$work/tokens.csv" --cert-dir="$work/serving" --service-cluster-ip-range=10.96.0.0/24 \
        --bind-address=127.0.0.1 --advertise-address=10.0.0.100 >>"$logs/apiserver.txt" 2>&1 &
    apiserver=$!
    disown
}

# kube PATH [FLAG...]: a request about the config maps of one namespace.
kube() {
    curl -sSfk -m 20 -H 'Authorization: Bearer token' -H 'Content-Type: application/json' \
        "https://127.0.0.1:6443/api/v1/namespaces/default/configmaps$1" "${@:2}"
}
add_map() { kube "/$1" >/dev/null 2>&1 || kube '' -d "{\"metadata\": {\"name\": \"$1\"}}" >/dev/null; }

# The apiserver answers this request from its cache, which only a watch keeps up to date.
is_cached() { [[ $(kube '?resourceVersion=0') = *"\"name\": \"$1\""* ]]; }

# Patroni gets the settings of the guide, and those of its database. In these namespaces PostgreSQL does not count as root's,
# and ends with Patroni.
start_patroni() {
    on 9 'mkdir -p /etc/patroni'
    scp ~/etcd-pki/patroni/* root@10.0.0.9:/etc/patroni/
    {
        awk '/^```$/ { exit } is_inside; /^```yaml$/ { is_inside = 1 }' "${checkout:?}/server/docs/clients.md"
        cat <<END
scope: shop
name: first
watchdog: {mode: "off"}
restapi: {listen: "10.0.0.9:8008", connect_address: "10.0.0.9:8008"}
bootstrap: {dcs: {ttl: 20, loop_wait: 2, retry_timeout: 9}, initdb: [no-locale]}
postgresql:
  listen: 127.0.0.1:5432
  connect_address: 10.0.0.9:5432
  bin_dir: $SOFTWARE_DIR
  data_dir: /root/postgresql
  pgpass: /root/pgpass
  authentication: {superuser: {username: postgres}, replication: {username: replica}}
  parameters: {unix_socket_directories: "", dynamic_shared_memory_type: mmap, fsync: "off"}
END
    } | ssh root@10.0.0.9 'cat >/etc/patroni/patroni.yml'
    on 9 "echo \$\$ >/run/patroni.pid; exec unshare --map-user=65534 --map-group=65534 --ipc --pid --mount-proc --kill-child \
        $SOFTWARE_DIR/patroni /etc/patroni/patroni.yml" >>"$logs/patroni.txt" 2>&1 &
    patroni=$!
    disown
}

sql() { on 9 "$SOFTWARE_DIR/psql -XqtA -v ON_ERROR_STOP=1 -c '$1' postgresql://postgres@127.0.0.1"; }
has_work_mem() { [ "$(sql 'show work_mem')" = "$1kB" ]; }
has_ended() { ! kill -0 "$1" 2>/dev/null; }

restart_applications() {
    kill -KILL "$apiserver"
    # shellcheck disable=SC2016 # The host's shell expands it.
    on 9 'kill -KILL $(</run/patroni.pid)'
    await has_ended "$apiserver"
    await has_ended "$patroni"
    start_apiserver
    start_patroni
}

# Each client makes a change, which must pass through the cluster and come back.
check_clients() {
    changes=$((${changes:-5000} + 1))
    await has_written
    await add_map "map-$changes"
    await is_cached "map-$changes"
    await curl -sSf -m 20 -o /dev/null -X PATCH -d "{\"postgresql\": {\"parameters\": {\"work_mem\": $changes}}}" http://10.0.0.9:8008/config
    await has_work_mem $changes
    await sql "create table if not exists t$changes ()"
}
