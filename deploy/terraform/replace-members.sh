#!/bin/bash
# Replaces every instance, one at a time, so that all run the current template.
#
# The clouds' rolling updates know nothing of Raft: they move on while the last replacement is still without a vote.
# This script deletes an instance only while the cluster has SIZE voters and all of them are healthy, and every named
# keyspace has all its replicas.
set -euo pipefail

fail() {
    echo "error: $*" >&2
    exit 1
}

size=${1-} command=${2-} timeout=${3-1800}
[[ $# -le 3 && $size =~ ^[35]$ && $command && $timeout =~ ^[1-9][0-9]*$ ]] ||
    fail "usage: $0 SIZE REPLACE_COMMAND [TIMEOUT_SECONDS]; SIZE is 3 or 5, and QUORATE_ENDPOINTS names the load balancer"

# Fails unless there are SIZE of them, all healthy, and none is the deleted member $1.
healthy_voters() {
    local voters
    voters=$(quorate member list -w json | jq '[.members[] | select(.isLearner | not)]') || return
    # After a scale-down, old members still expect more voters. The replacement is then added instead of swapped in.
    if jq -e --argjson size "$size" --arg old "$1" 'length > $size and any(.name == $old)' <<<"$voters" >/dev/null; then
        quorate member remove "$1" >&2
        return 1
    fi
    jq -e --argjson size "$size" --arg old "$1" 'length == $size and all(.name != $old)' <<<"$voters" >/dev/null || {
        jq -r '"the voters are " + (map(.name) | join(", "))' <<<"$voters" >&2
        return 1
    }
    quorate --endpoints "$(jq -r 'map(.clientURLs[0]) | join(",")' <<<"$voters")" endpoint health >&2 || return
}

# Prints the named keyspaces as a JSON array. An older server has none.
keyspaces() {
    local list
    if list=$(quorate keyspace list -w json 2>"$keyspace_log"); then
        jq '[.keyspaces[] | select(.name != "default")]' <<<"$list"
    elif grep -q 'does not support this command' "$keyspace_log"; then
        echo '[]'
    else
        cat "$keyspace_log" >&2
        return 1
    fi
}

# Prints all members' names, sorted. Fails unless the voters and keyspaces are healthy, and at least $instances members
# remain without the deleted member $1.
healthy_members() {
    local names pending
    healthy_voters "$1" || return
    names=$(quorate member list -w json | jq '[.members[].name | values] | sort') || return
    jq -e --argjson count "$instances" --arg old "$1" 'length >= $count and all(. != $old)' <<<"$names" >/dev/null || {
        jq -r '"the members are " + join(", ")' <<<"$names" >&2
        return 1
    }
    pending=$(keyspaces | jq -r '.[] | select(.state != "healthy") | "keyspace \(.name) is \(.state)"') || return
    if [[ $pending ]]; then
        echo "$pending" >&2
        return 1
    fi
    jq -r '.[]' <<<"$names"
}

# A keyspace with fewer than three replicas does not survive the loss of one.
drain_if_needed() {
    local fragile
    fragile=$(keyspaces | jq 'any(.settings.replicas < 3)')
    if [[ $fragile == true ]]; then
        # Only the keyspaces that fit elsewhere can move, so this fails if another has a replica on every member.
        quorate member drain "$1" || fail "cannot drain $1, and a keyspace has fewer than 3 replicas; $1 was not replaced"
    fi
}

wait_for_members() {
    local deadline=$((SECONDS + timeout))
    until healthy_members "$1" 2>"$log"; do
        ((SECONDS < deadline)) || fail "stopping: no $size healthy voters and healthy keyspaces${1:+ without $1} after $timeout s: $(<"$log")"
        sleep 2
    done
}

log=$(mktemp) keyspace_log=$(mktemp) instances=$size
trap 'rm -f "$log" "$keyspace_log"' EXIT
names=$(healthy_members '' 2>"$log") ||
    fail "the cluster must have $size healthy voters and healthy keyspaces; nothing was replaced: $(<"$log")"
mapfile -t members <<<"$names"
instances=${#members[@]}
for member in "${members[@]}"; do
    # The cloud may have replaced it in the meantime.
    grep -qxF -- "$member" <<<"$names" || continue
    echo "replacing $member"
    drain_if_needed "$member"
    bash -euc "$command" replace "$member"
    names=$(wait_for_members "$member")
done
echo "all members replaced"
