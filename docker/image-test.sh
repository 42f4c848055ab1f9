#!/usr/bin/env bash
# Tests the image as a drop-in replacement for Redis's: users, volumes, shells, secrets and addresses.
#
#   docker/image-test.sh IMAGE [CASE...]      needs Docker, and root for chown
set -euo pipefail
image=$1
name=cairn-image-test-$$
scratch=$(mktemp -d)
chmod 755 "$scratch"

clean() {
    docker rm --force --volumes "$name" >/dev/null 2>&1 || true
    docker volume rm "$name" >/dev/null 2>&1 || true
    rm -rf "${scratch:?}"/*
}
end() {
    status=$?
    [ $status = 0 ] || { echo "failed: ${case:-}" >&2; docker logs --tail 20 "$name" || true; }
    clean
    rmdir "$scratch"
    exit $status
}
trap end EXIT

options=(--name "$name" --network none --env CAIRN_MEMORY=64mb)
inside() { docker exec "$name" "$@"; }
same() { [ "$1" = "$2" ] || { echo "got '$1', wanted '$2'" >&2; return 1; }; }
# start ARGUMENT...: passes the arguments to `docker run`.
start() {
    docker rm --force "$name" >/dev/null 2>&1 || true
    docker run --detach "${options[@]}" "$@" >/dev/null
    for _ in $(seq 300); do
        ! inside /cairn health >/dev/null 2>&1 || return 0
        same "$(docker inspect --format '{{.State.Running}}' "$name")" true
        sleep 0.1
    done
    return 1
}
# refused TEXT ARGUMENT...
refused() {
    local said
    docker rm --force "$name" >/dev/null 2>&1 || true
    if said=$(timeout 60 docker run "${options[@]}" "${@:2}" 2>&1); then return 1; fi
    grep --quiet -- "$1" <<<"$said" || { echo "$said" >&2; return 1; }
}
runs_as() { same "$(inside awk '/^Uid/ { print $2 }' /proc/1/status)" "$1"; }
stops_in_order() {
    docker stop --time 30 "$name" >/dev/null
    same "$(docker inspect --format '{{.State.ExitCode}}' "$name")" 0
}
# directory OWNER
directory() { install -d -o "$1" -g "$1" "$scratch/data"; }

a_bind_mount_that_docker_makes() {
    start --volume "$scratch/data:/data" "$image" redis-server --appendonly yes
    runs_as 999
    same "$(inside redis-cli set k v)" OK
    start --volume "$scratch/data:/data" "$image"
    same "$(inside redis-cli get k)" v
}
a_directory_keeps_its_owner() {
    for uid in 999 1000 10001; do
        clean
        directory $uid
        touch "$scratch/data/other"
        start --volume "$scratch/data:/data" --read-only "$image" --save 60 1
        runs_as $uid
        same "$(stat --format %u "$scratch/data/other")" 0
    done
}
any_user_writes_to_a_new_volume() {
    for user in 1000 1000:1000 redis; do
        clean
        start --user $user --cap-drop ALL --volume "$name:/data" "$image" redis-server
    done
}
a_container_without_capabilities() {
    start --cap-drop ALL "$image" redis-server
    directory 10001
    refused "start it with user 10001:10001" --cap-drop ALL --volume "$scratch/data:/data" "$image"
}
files_that_only_redis_may_read() {
    printf 'dir /store\nrequirepass secret\n' >"$scratch/redis.conf"
    chown 999 "$scratch/redis.conf"
    chmod 600 "$scratch/redis.conf"
    start --volume "$scratch/redis.conf:/etc/redis.conf:ro" --volume "$scratch/data:/store" "$image" /etc/redis.conf
    runs_as 999
    [ -e "$scratch/data/cairn.lock" ]
}
a_secret_that_a_shell_reads() {
    local line='exec redis-server --requirepass "$(cat /run/secrets/pw)"'
    refused allow-unauthenticated "$image" sh -c "$line"
    echo secret >"$scratch/pw"
    chmod 600 "$scratch/pw"
    start --volume "$scratch/pw:/run/secrets/pw:ro" "$image" sh -c "$line"
    same "$(inside redis-cli ping)" "NOAUTH Authentication required."
    inside sh -c 'redis-cli -a "$(tr -d "\n" </run/secrets/pw)" ping | grep -q PONG'
}
the_entry_point_by_its_name_in_redis() {
    start --entrypoint sh "$image" -c 'docker-entrypoint.sh redis-server --port 7000'
    runs_as 999
    stops_in_order
}
a_stop_under_a_shell() {
    start "$image" sh -c 'echo "timeout 7\nport 7000" >/tmp/redis.conf && redis-server /tmp/redis.conf'
    same "$(inside redis-cli -p 7000 config get timeout | tail -n 1)" 7
    stops_in_order
    start --entrypoint /bin/sh "$image" -c $'mkdir -p /data/db\nredis-server --dir /data/db\n'
    stops_in_order
}
ipv6() {
    start --sysctl net.ipv6.conf.all.disable_ipv6=0 "$image"
    runs_as 10001
    same "$(inside redis-cli -h ::1 ping)" PONG
    start --sysctl net.ipv6.conf.all.disable_ipv6=1 "$image"
}
the_tools_of_a_backup_job() {
    docker run "${options[@]}" "$image" bash -ec \
        'date +%F >a; tar czf /tmp/a.tgz a; gzip a; gunzip a.gz; find /tmp -name "*.tgz" | xargs ls; sleep 0' >/dev/null
}

cases=("${@:2}")
[ $# -gt 1 ] || cases=(
    a_bind_mount_that_docker_makes a_directory_keeps_its_owner any_user_writes_to_a_new_volume
    a_container_without_capabilities files_that_only_redis_may_read a_secret_that_a_shell_reads
    the_entry_point_by_its_name_in_redis a_stop_under_a_shell ipv6 the_tools_of_a_backup_job
)
for case in "${cases[@]}"; do
    clean
    $case
    echo "ok: ${case//_/ }"
done
