#!/usr/bin/env bash
# Prints the keys with a prefix, then each change, until the script is stopped.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"
[[ $# = 1 && -n $1 ]] || fail "usage: follow.sh PREFIX"
keys=$(range "$1")
declare -A known # The revision of each key's last change.
watcher=''
trap 'kill "$watcher" 2> /dev/null' EXIT

# `apply PUT KEY REVISION VALUE` and `apply DELETE KEY` get base64. Replace the echo commands with your work.
apply() {
  if [[ $1 = DELETE ]]; then
    unset "known[$2]"
    echo "DELETE $(base64 -d <<< "$2")"
  elif [[ ${known[$2]-} != "$3" ]]; then
    known[$2]=$3
    echo "PUT $(base64 -d <<< "$2") $(base64 -d <<< "$4")"
  fi
}

# Applies the difference between the known keys and the keys in $reply.
apply_state() {
  local -A present
  while read -r key revision value; do
    present[$key]=1
    apply PUT "$key" "$revision" "$value"
  done < <(jq -r '.kvs[]? | "\(.key) \(.mod_revision) \(.value // "")"' <<< "$reply")

  for key in "${!known[@]}"; do
    [[ ${present[$key]-} ]] || apply DELETE "$key"
  done
}

# `watch_from REVISION` applies changes until the watch ends. After 30 silent seconds the member may be dead.
watch_from() {
  # The header makes a member without a leader end the watch.
  exec 3< <(exec curl -sSN -H 'Grpc-Metadata-hasleader: true' "${endpoints[0]}/v3/watch" \
    -d "{\"create_request\": {$keys, \"start_revision\": \"$1\"}}")
  watcher=$!

  while read -r -t 30 -u 3 line; do
    # The member cancels the watch if it needs a revision that is compacted.
    jq -e '.result and (.result.canceled | not)' <<< "$line" > /dev/null || { echo "the watch ended: $line" >&2; break; }
    while read -r type key revision value; do
      apply "$type" "$key" "$revision" "$value"
    done < <(jq -r '.result.events[]? | "\(.type // "PUT") \(.kv | "\(.key) \(.mod_revision) \(.value // "")")"' <<< "$line")
  done

  kill "$watcher" 2> /dev/null
  watcher=''
}

while true; do
  if call kv/range "{$keys}"; then
    apply_state
    watch_from $(($(jq -r .header.revision <<< "$reply") + 1))
  fi
  sleep 1
done
