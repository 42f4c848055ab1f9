# shellcheck shell=bash
# Restores this pod's part of a new cluster. A pod that loses its volume later must not restore again, because the
# cluster has newer data by then. RESTORED is set once the cluster has served. The arguments select its service.
set -u
part=$((${POD_NAME##*-} + 1))
# Pods that `kubectl scale` adds have no part.
[ "$part" -le "$NODES" ] || exit 0

if [ -e "$CAIRN_DIR/node.json" ]; then
    [ -z "${RESTORED:-}" ] || exit 0
elif timeout 20 cairn cluster status "$@" 2>/dev/null | grep -q "^$POD_NAME\."; then
    echo "$POD_NAME has been a member before, so it syncs from the other nodes."
    exit 0
elif [ -n "${RESTORED:-}" ]; then
    echo "$POD_NAME has no data, but this release was restored before, from $RESTORED." \
        "To start it empty, upgrade with restore.from cleared and delete the pod." \
        "To restore all nodes again: kubectl delete configmap ${POD_NAME%-*}-restored" >&2
    exit 1
fi
exec cairn restore --once --new-cluster --part "$part/$NODES" ${AT:+--at "$AT"} ${TIMELINE:+--timeline "$TIMELINE"}
