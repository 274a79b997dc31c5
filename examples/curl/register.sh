#!/usr/bin/env bash
# Registers an instance of a service until the script is stopped.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"
(($# == 3)) || fail "usage: register.sh SERVICE INSTANCE ADDRESS"

key=$1/$2
value=$(jq -cn --arg address "$3" '{Op: 0, Addr: $address, Metadata: null}')

while true; do
  if grant_lease && call kv/put "{\"key\": \"$(b64 "$key")\", \"value\": \"$(b64 "$value")\", \"lease\": \"$lease\"}"; then
    echo "registered $key"
    with_lease sleep infinity
    echo "lost $key"
  fi
  revoke_lease
  sleep 1
done
