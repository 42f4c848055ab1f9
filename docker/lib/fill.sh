# shellcheck shell=bash
# Fills a small noeviction cluster and verifies its keys. CLIENT is a command that runs redis-cli with a timeout.
# Files are written to the working directory. The caller defines `say`.

# Prints a 32,000-byte value for each key on standard input.
values() { awk '{ value = $0; while (length(value) < 32000) value = value value; print substr(value, 1, 32000) }'; }

# fill NAME CLIENT...: writes keys until three batches were mostly refused with OOM. Lists the acknowledged keys in the
# file NAME. Any other error fails.
fill() {
    local batch full=0 deadline=$((SECONDS + 600))
    : >"$1"
    for batch in $(seq 200); do
        [ $SECONDS -lt $deadline ] || break
        seq --format "$1:$batch:%g" 50 >keys
        values <keys | paste -d ' ' keys - | sed 's/^/set /' | "${@:2}" | grep . | paste keys - >replies
        if grep -vE --max-count 5 $'\t(OK$|OOM )' replies >&2; then return 1; fi
        sed -n 's/\tOK$//p' replies >>"$1"
        [ "$(grep --count OOM replies)" -gt 25 ] || continue
        [ $((++full)) -lt 3 ] || return 0
        # Nodes periodically redistribute free space among their shards.
        sleep 1
    done
    echo "the cluster is still not full after $(wc -l <"$1") keys" >&2
    return 1
}

# verify NAME CLIENT...: checks the value of every key in the file NAME.
verify() {
    xargs --no-run-if-empty --max-args 50 echo mget <"$1" | "${@:2}" | cmp - <(values <"$1") ||
        { echo "one of the $1 keys is missing, wrong or unreadable" >&2; return 1; }
}

# has_grown OLD NEW PERCENT: checks that both files together list at least PERCENT of the keys in OLD.
has_grown() {
    local total percent
    total=$(cat "$1" "$2" | wc -l)
    percent=$((100 * total / $(wc -l <"$1")))
    say "full again with $total keys: $percent% of the previous capacity ($3% required)"
    [ $percent -ge "$3" ]
}
