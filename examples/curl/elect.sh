#!/usr/bin/env bash
# Campaigns in an election until the script is stopped.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"
(($# == 2)) || fail "usage: elect.sh NAME VALUE"
fields="\"name\": \"$(b64 "$1")\", \"value\": \"$(b64 "$2")\""

# Replace this function with the leader's work.
lead() { sleep infinity; }

while true; do
  if grant_lease && wait_for_turn election/campaign "$1" "{$fields, \"lease\": \"$lease\"}"; then
    echo "leader, token $token"
    with_lease lead
    echo follower
  fi
  revoke_lease
  sleep 1
done
