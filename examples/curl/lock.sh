#!/usr/bin/env bash
# Takes a lock, works for some seconds, and releases the lock. The exit code is 0 only if the work is complete.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"
[[ $# = 2 && $2 =~ ^[1-9][0-9]*$ ]] || fail "usage: lock.sh NAME SECONDS"
name=$1 seconds=$2

# `fenced_put KEY VALUE` writes only if this process still holds the lock.
fenced_put() {
  call kv/txn "{
    \"compare\": [{\"key\": \"$key\", \"target\": \"CREATE\", \"result\": \"EQUAL\", \"create_revision\": \"$token\"}],
    \"success\": [{\"request_put\": {\"key\": \"$(b64 "$1")\", \"value\": \"$(b64 "$2")\"}}]
  }" && jq -e .succeeded <<< "$reply" > /dev/null
}

# Replace this function with your work.
work() {
  for ((step = 0; step < seconds; step++)); do
    fenced_put "$name-data" "$token" || fail "the write was not confirmed: the lock may be lost"
    sleep 1
  done
}

grant_lease || exit
wait_for_turn lock/lock "$name" "{\"name\": \"$(b64 "$name")\", \"lease\": \"$lease\"}" || exit
echo "held, token $token"
with_lease work
status=$?
echo stopped
((status == 0))
