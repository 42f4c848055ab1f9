# shellcheck shell=bash
# Helpers for tests of the Compose cluster. The caller sets `repo`, CAIRN_PROJECT and CAIRN_HOST.

say() { printf '%4ds  %s\n' "$SECONDS" "$*"; }
cluster() { "${repo:?}/docker/cluster" "$@"; }
container() { cluster ps --quiet "$1"; }
# ask PORT COMMAND...: sends a command from the host.
ask() { timeout "${ask_seconds:-10}" redis-cli -h "$CAIRN_HOST" -p "$1" "${@:2}"; }

# remove_cluster STATUS: deletes the cluster and its data. Prints its logs first if the test failed.
remove_cluster() {
    [ "$1" = 0 ] || cluster logs --tail 30 || true
    cluster down --volumes >/dev/null 2>&1 || true
    rm -f "$repo/docker/.settings-$CAIRN_PROJECT"
}
