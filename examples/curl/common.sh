# shellcheck shell=bash
# Requests and leases for the scripts in this folder. They need Linux, bash 5.1, curl 7.76, jq and base64.
set -u

IFS=, read -ra endpoints <<< "${ETCDCTL_ENDPOINTS:-127.0.0.1:2379}"
ttl=${LEASE_TTL:-10}
lease='' job=''

# Bash also runs this trap after SIGTERM and Ctrl-C.
trap 'stop_job; revoke_lease' EXIT

fail() { echo "$*" >&2; exit 1; }

# The JSON API takes keys and values in base64.
b64() { printf %s "$1" | base64 | tr -d '\n'; }

# `range PREFIX` prints the JSON fields that select the keys with a prefix. UTF-8 text never contains the byte 0xff.
range() { printf '"key": "%s", "range_end": "%s"' "$(b64 "$1")" "$(b64 "$1"$'\xff')"; }

# `post PATH JSON SECONDS` sends a request to the current member and sets $reply. 0 seconds means no timeout.
post() {
  reply=$(curl -sS --fail-with-body --max-time "$3" "${endpoints[0]}/v3/$1" -d "$2") && return
  echo "$1 failed at ${endpoints[0]} $reply" >&2
  return 1
}

next_member() { endpoints=("${endpoints[@]:1}" "${endpoints[0]}"); }

# `call PATH JSON` tries each member once. The request must be safe to repeat.
call() {
  for _ in "${endpoints[@]}"; do
    sent=$(now)
    post "$1" "$2" 5 && return
    next_member
  done
  return 1
}

# Prints hundredths of a second from a clock that nobody can set.
now() { local up; read -r up _ < /proc/uptime; echo $((10#${up/./})); }

# The lease counts as lost after 80% of its TTL, measured from before the request. The rest is the time to stop.
grant_lease() {
  call lease/grant "{\"TTL\": $ttl}" || return
  lease=$(jq -r .ID <<< "$reply")
  deadline=$((sent + ttl * 80))
}

# `time_left MAX` prints the seconds until the deadline, at most MAX. It fails after the deadline.
time_left() {
  local left=$((deadline - $(now)))
  ((left > $1 * 100)) && left=$(($1 * 100))
  ((left > 0)) && printf '%d.%02d' $((left / 100)) $((left % 100))
}

renew_lease() {
  local timeout sent
  sent=$(now)
  timeout=$(time_left 2) || return
  post lease/keepalive "{\"ID\": \"$lease\"}" "$timeout" || reply='{}'
  case $(jq -r 'if .result then .result.TTL // "gone" else "failed" end' <<< "$reply") in
    gone) deadline=0 ;;
    [1-9]*) deadline=$((sent + ttl * 80)) ;;
    *) next_member ;;
  esac
}

# Revoking a lease deletes its keys. If the request fails, the lease expires.
revoke_lease() {
  [[ -z $lease ]] || call lease/revoke "{\"ID\": \"$lease\"}" 2> /dev/null
  lease=''
}

# `with_lease COMMAND...` runs a command, renews the lease every second, and returns the command's status.
# If the lease may be lost, it stops the command and fails.
with_lease() {
  local pause status
  time_left 1 > /dev/null || return

  # Job control gives the command its own process group, so that stop_job also reaches its children.
  set -m
  "$@" < /dev/null &
  job=$!
  set +m

  while pause=$(time_left 1); do
    sleep "$pause" &
    wait -n "$job" $! 2> /dev/null
    if ! kill -0 "$job" 2> /dev/null; then
      wait "$job"
      status=$? job=''
      return "$status"
    fi
    renew_lease
  done

  stop_job
  echo "the lease may be lost" >&2
  return 1
}

# Sends the job SIGTERM, and SIGKILL if it still runs after 5% of the TTL. It must be gone before the lease is.
stop_job() {
  [[ -n $job ]] || return 0
  kill -- "-$job"
  local latest=$(($(now) + ttl * 5))
  while kill -0 -- "-$job" && (($(now) < latest)); do
    sleep 0.05
  done
  kill -KILL -- "-$job"
  job=''
} 2> /dev/null

# `wait_for_turn PATH NAME JSON` waits in the queue of a lock or an election, then sets $key (base64) and $token.
# After a failure, use a new lease: the member deletes the key of a broken request, possibly much later.
wait_for_turn() {
  wait_at_one_member "$1" "$3" || return
  key=$(b64 "$(printf %s/%x "$2" "$lease")")
  call kv/range "{\"key\": \"$key\"}" || return
  # shellcheck disable=SC2034 # The caller reads it.
  token=$(jq -er '.kvs[0].create_revision' <<< "$reply")
}

# Only the member with the request gets the renewals. If it hangs, the lease ends and does not block the queue.
wait_at_one_member() {
  local endpoints=("${endpoints[0]}")
  with_lease post "$1" "$2" 0
}
