#!/usr/bin/env bash
# Saves a snapshot of a running cluster, verifies it, and keeps the newest snapshots.
#
#   quorate-backup.sh DIRECTORY [KEEP]
#
# The backup is DIRECTORY/quorate-TIME.db, with the time in UTC. After a success the script deletes all but the newest
# KEEP (14) of these files, and no file with another name. It also keeps a file whose revision is above the new one's,
# and then fails, because the cluster has lost data.
# After a failure it exits with a non-zero code, and keeps the older backups. A snapshot that no quorum has confirmed
# is a failure.
#
# `quorate ctl` reads the member's address and credentials from the environment: ETCDCTL_ENDPOINTS (one member),
# ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY, ETCDCTL_USER. If authentication is enabled, the user must be root.
# ETCDCTL_COMMAND_TIMEOUT limits the duration of a backup (10m).
#
# The files hold all keys and the password hashes. Copy them to another machine. `quorate utl snapshot restore`
# creates a new cluster from one of them.
set -euo pipefail
umask 077

fail() {
  echo "quorate-backup.sh: $*" >&2
  exit 1
}

if [ $# -lt 1 ] || [ $# -gt 2 ]; then fail "usage: quorate-backup.sh DIRECTORY [KEEP]"; fi
folder=$1
keep=${2:-14}
[[ $keep =~ ^[1-9][0-9]*$ ]] || fail "KEEP is '$keep': give the number of backups to keep, at least 1"
command -v quorate >/dev/null || fail "the program quorate is not on the PATH"
mkdir -p "$folder"

# One run at a time, so that a leftover of a killed run can be told from a backup that another run is taking.
exec 9<"$folder"
flock --nonblock 9 || fail "another backup to $folder is running"
part=$folder/.quorate.part
rm -f "$part" "$part".*
trap 'rm -f "$part" "$part".*' EXIT

export ETCDCTL_COMMAND_TIMEOUT=${ETCDCTL_COMMAND_TIMEOUT:-10m}
no_backup="no backup was taken from ${ETCDCTL_ENDPOINTS:-127.0.0.1:2379}; the older backups in $folder are unchanged"
quorate ctl snapshot save "$part" || fail "$no_backup"
quorate utl snapshot status "$part" --write-out=table ||
  fail "the backup is damaged and was deleted; the older backups in $folder are unchanged"

file=$folder/quorate-$(date -u +%Y%m%dT%H%M%S.%3NZ).db
sync "$part"
mv --no-target-directory "$part" "$file"
sync "$folder"
echo "saved $file"

# Only the names that this script gives count, and the shell sorts those by time. The new backup is never deleted,
# even if a clock that was ahead has left later names.
older=()
for backup in "$folder"/quorate-*.db; do
  if [[ ${backup##*/} =~ ^quorate-[0-9]{8}T[0-9]{6}\.[0-9]{3}Z\.db$ && $backup != "$file" ]]; then older+=("$backup"); fi
done
revision_of() { quorate utl snapshot status "$1" --write-out=fields 2>/dev/null | sed -n 's/^"Revision" : //p'; }
revision=$(revision_of "$file")
ahead=
for ((i = 0; i < ${#older[@]}; i++)); do
  is_due=$((i < ${#older[@]} - (keep - 1)))
  # Reading a file takes time, so only those that are due and the newest are compared.
  if ((is_due || i == ${#older[@]} - 1)) && (($(revision_of "${older[i]}" || true) + 0 > revision)); then
    ahead=${older[i]}
  elif ((is_due)); then
    rm "${older[i]}"
    echo "deleted ${older[i]}"
  fi
done
[ -z "$ahead" ] || fail "the cluster is at revision $revision, below that of $ahead, which was kept. If the cluster was \
reset or restored on purpose, move the older backups away"
