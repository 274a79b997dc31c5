# shellcheck shell=bash disable=SC2317
# The part of `quorate deploy` that runs on a machine, as root. It holds the machine's lock, and ends with the connection.
#
# A request is a line with the name of a function below, the size of the payload that follows the line, and the arguments. Each
# argument is "=" and its bytes, with \xNN for all but letters and digits, so that none is ever code. The reply is a line with the
# exit code and the output in base64. A request that has arrived is finished, even if the connection breaks meanwhile.

export LC_ALL=C PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
umask 022
cd / || exit

state=/var/lib/quorate-deploy
stage=$state/stage-$$
# This file exists from the first change of a file until the member has stopped, so an interrupted restart is not forgotten.
restart_due=$state/restart-due
lock_file=/run/quorate-deploy.lock
drop_ins=/etc/systemd/system/quorate.service.d
# This drop-in keeps a unit from starting. Masking fails for a unit whose own file is in /etc.
blocker=disabled-by-quorate.conf
# The service's user. An adopted member also has its group and its other groups here.
account=(quorate)

# lock SECONDS HOLDER: fails, and prints the present holder, if the lock is not free in time.
lock() {
  flock --wait "$1" 9 || { cat "$lock_file" && return 1; }
  printf '%s' "$2" > "$lock_file"
  rm -rf "$state"/stage-*
}

# property NAME UNIT
property() { systemctl show --value --property="$1" -- "$2"; }

is_stopped() { [[ $1 = inactive || $1 = failed ]]; }

# The old unit may be gone, or have become an alias of ours.
is_other_unit() { [ -n "$1" ] && [ "$(property Id "$1")" != quorate.service ] && is_present "$1"; }

is_present() { [ "$(property LoadState "$1")" != not-found ] || ! is_stopped "$(property ActiveState "$1")"; }

# inspect OLD-UNIT: prints a line with a name and a value for each fact. While the old unit runs, it is the service.
inspect() {
  local active pid program old old_pid
  active=$(property ActiveState quorate)
  pid=$(property MainPID quorate)
  if is_other_unit "$1"; then
    old=$(property ActiveState "$1")
    if ! is_stopped "$old" || [ ! -e "/etc/systemd/system/$1.d/$blocker" ]; then echo "old-unit"; fi
    if ! is_stopped "$old"; then
      old_pid=$(member_process "$(property MainPID "$1")")
      if is_stopped "$active"; then active=$old pid=$old_pid; elif [ -n "$old_pid" ]; then echo "both-units"; fi
    fi
  fi
  # A retired machine may keep a hand-made unit, with the flags of its former member.
  if [ -e "$drop_ins/$blocker" ] && [[ $(unit_text quorate | grep ^ExecStart= | tail -n 1) != */quorate.yaml* ]]; then
    echo "retired-unit"
  fi
  echo "service $active"
  echo "unit-file $(property UnitFileState quorate)"
  echo "architecture $(uname -m)"
  echo "stage $stage"
  if [ -e "$restart_due" ] || [[ $(readlink "/proc/$pid/exe") = *' (deleted)' ]]; then echo "restart-due"; fi
  if [ -d /var/log/quorate ]; then echo "log-directory"; fi

  if [ -e "/proc/$pid/exe" ]; then echo "running $(exec -a quorate "/proc/$pid/exe" --version)"; fi
  if program=$(command -v quorate); then printf '%s\n' "program $("$program" --version)" "program-path $program"; fi
  if command -v dpkg-query > /dev/null; then
    # shellcheck disable=SC2016
    echo "dpkg $(dpkg-query --show --showformat='${db:Status-Status} ${Version}' quorate 2> /dev/null)"
  fi
  grep -s --no-filename --exclude=deploy.conf -e ^ReadWritePaths= -e ^RequiresMountsFor= "${drop_ins%.d}" "$drop_ins"/*.conf |
    sed 's/=/ /'
}

# A member is known by the lock of its data directory, because its program may have any name. etcd has no such file.
locks_of() { find "$@" -maxdepth 1 -lname '*/member/lock' -printf '%h %l\n' 2> /dev/null || true; }

# member_process PID: prints the member among this process and its descendants, since a script may have started it.
member_process() {
  local status
  if [ ! "/proc/$1/root" -ef / ]; then return 0; fi
  if [ -n "$(locks_of "/proc/$1/fd")" ]; then echo "$1" && return; fi
  grep -s --files-with-matches "^PPid:.$1\$" /proc/[0-9]*/status | while read -r status; do member_process "${status//[^0-9]/}"; done
}

# describe_member UNIT...: prints facts about the member of the first unit that runs one.
describe_member() {
  local unit pid
  for unit; do
    pid=$(member_process "$(property MainPID "$unit")")
    [ -n "$pid" ] || continue
    echo "pid $pid"
    echo "unit $(property Id "$unit")"
    echo "directory $(readlink "/proc/$pid/cwd")"
    echo "lock $(locks_of "/proc/$pid/fd" | cut -d ' ' -f 2-)"
    echo "user $(names passwd "$(grep ^Uid: "/proc/$pid/status" | cut -f 2)")"
    echo "group $(names group "$(grep ^Gid: "/proc/$pid/status" | cut -f 2)")"
    echo "groups $(names group "$(grep ^Groups: "/proc/$pid/status" | cut -f 2)")"
    echo "low-ports $((0x$(grep ^CapEff: "/proc/$pid/status" | cut -f 2) >> 10 & 1))"
    echo "dynamic-user $(property DynamicUser "$unit")"
    echo "dependents $(property RequiredBy,BoundBy,ConsistsOf "$unit" | tr '\n' ' ')"
    return
  done
}

# names DATABASE IDS
names() {
  local id entry
  for id in $2; do
    entry=$(getent "$1" "$id") || entry=$id
    printf '%s ' "${entry%%:*}"
  done
}

unit_text() { systemctl cat -- "$1"; }

# is_older_than_process FILE PID: compares in the kernel's ticks of 10 ms. Unlike the mtime, the ctime also shows a `mv` or `cp -p`.
is_older_than_process() {
  local uptime started link file
  read -r uptime _ < /proc/uptime
  started=$(($(date +%s%2N) - 10#${uptime/./} + $(sed 's/.*) //' "/proc/$2/stat" | cut -d ' ' -f 20)))
  link=$(stat --format=%.2Z "$1")
  file=$(stat --dereference --format=%.2Z "$1")
  ((${link/./} <= started + 1 && ${file/./} <= started + 1))
}

# Prints the locks of the members in this machine's network, and the addresses at which any program listens.
servers() {
  local descriptors path
  locks_of /proc/[0-9]*/fd | while read -r descriptors path; do
    if [ "$descriptors/../ns/net" -ef /proc/self/ns/net ]; then echo "lock $path"; fi
  done
  cat /proc/net/tcp{,6} 2> /dev/null | sed -nE 's/^ *[0-9]+: ([^ ]+) [^ ]+ 0A .*/listener \1/p'
}

# Each of the next four functions prints names that end with a zero byte.
resolve() { realpath --canonicalize-missing --zero -- "$@"; }

existing() { for path; do if [ -e "$path" ]; then printf '%s\0' "$path"; fi; done; }

entries() { for path; do if [ -e "$path" ]; then find -H "$path" -mindepth 1 -maxdepth 1 ! -name lost+found -print0; fi; done; }

file_names() { if [ -e "$1" ]; then find -H "$1" -maxdepth 1 -type f -printf '%f\0'; fi; }

# list DIRECTORY...: prints one of the files in these directories. A directory that cannot be read is an error.
list() {
  local directory
  for directory; do
    if [ -e "$directory" ]; then find -L "$directory" -maxdepth 2 -name lost+found -prune -o -type f ! -name lock -print -quit; fi
  done
}

# A network file system may hang, and a process that is stuck there must hold neither the reply nor the lock.
is_directory() { timeout --signal=KILL 10 test -d "$1" &> /dev/null 9>&-; }

is_writable() { as_service_user timeout --signal=KILL 10 test -d "$1" -a -w "$1" &> /dev/null 9>&-; }

# suits_data DIRECTORY: a user that does not exist yet owns no directory.
suits_data() { if [ -e "$1" ]; then has_user && is_writable "$1"; else may_enter "$1"; fi; }

# may_enter DIRECTORY: a missing directory is judged by the nearest one above it.
may_enter() {
  local parent=$1
  until [ -e "$parent/" ]; do parent=${parent%/*}; done
  if has_user; then as_service_user test -x "$parent/"; else setpriv --reuid=65534 --regid=65534 --clear-groups test -x "$parent/"; fi
}

show() { if [ -e "$1" ]; then head -c 1048576 "$1"; fi; }

# sums FILE...: prints a line for each file, with its checksum or with "-" if it is missing.
sums() {
  local file all
  if [ $# -gt 0 ] && all=$(sha256sum -- "$@" 2> /dev/null); then echo "${all//\\/}" && return; fi
  for file; do
    if [ -e "$file" ]; then sha256sum < "$file"; else echo -; fi
  done
}

# receive NAME: appends the payload to a staged file, which only the service's user may read.
receive() {
  mkdir -p "$(dirname "$stage/$1")"
  [ -e "$stage/$1" ] || install -m 600 -o "$(service_user)" /dev/null "$stage/$1"
  cat >> "$stage/$1"
}

has_user() { id "${account[0]}" > /dev/null 2>&1; }

service_user() { if has_user; then echo "${account[0]}"; else echo root; fi; }

as_service_user() {
  local user groups
  user=$(service_user)
  groups=$({ id -G "$user" | tr ' ' '\n' && for group in "${account[@]:1}"; do getent group "$group"; done | cut -d : -f 3; } | paste -s -d ,)
  setpriv --reuid="$user" --regid="${groups%%,*}" --groups="$groups" "$@"
}

# add_user [DIRECTORY]: the user gets the ID of the owner of the backup's directory if that is free, since NFS goes by IDs.
add_user() {
  local owner group same=()
  for group in "${account[@]:1}"; do [[ $group != *[^0-9]* ]] || getent group "$group" || groupadd --system "$group"; done
  if has_user; then return; fi
  owner=$(timeout --signal=KILL 10 stat --format=%u "${1-}" 2> /dev/null) || owner=0
  if ((owner >= 100 && owner < 1000)) && ! getent passwd "$owner" > /dev/null; then same=(--uid "$owner"); fi
  if [ -n "${account[1]-}" ]; then group=--gid=${account[1]}; else group=--user-group; fi
  useradd --system "$group" "${same[@]}" --home-dir /var/lib/quorate --shell /usr/sbin/nologin "${account[0]}"
}

# unpack package|archive: extracts the program from the staged release.
unpack() {
  set -o pipefail
  if [ "$1" = package ]; then
    dpkg-deb --fsys-tarfile "$stage/release" | tar --extract --to-stdout ./usr/bin/quorate
  else
    tar --extract --gzip --file="$stage/release" --to-stdout --wildcards --no-wildcards-match-slash '*/quorate'
  fi > "$stage/quorate"
  chmod 755 "$stage/quorate"
}

# Checks the staged configuration as the service's user, with the program that will read it.
check() {
  local program=quorate
  if [ -x "$stage/quorate" ]; then program=$stage/quorate; fi
  as_service_user "$program" server --check-config --config-file="$stage/check.yaml"
}

mark_restart_due() {
  mkdir -p "$state"
  touch "$restart_due"
  sync "$state"
}

# install_package SECONDS: waits that long for dpkg's lock, which automatic upgrades take after a boot.
install_package() {
  local output end=$((SECONDS + $1))
  # A package up to release 0.5.0 would ask about the configuration, and restart the member.
  until output=$(DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1 dpkg --force-confold --install "$stage/release" 2>&1); do
    if [[ $output != *'locked by '* ]] || ((SECONDS >= end)); then echo "$output" && return 1; fi
    sleep 1
  done
  systemctl daemon-reload
}

# The unit must name a link and not its target, because the program behaves as its name says.
program_path() { command -v quorate || echo /usr/local/bin/quorate; }

# Replaces the program where it is.
install_archive() { replace "$stage/quorate" "$(realpath -m "$(program_path)")" 0 755; }

# install_unit TEXT [DROP-IN TEXT]...: a unit that exists is kept. A drop-in without a text is removed.
install_unit() {
  if [ "$(property LoadState quorate)" = not-found ]; then
    write_file /etc/systemd/system/quorate.service "${1/ExecStart=\/usr\/bin\/quorate/ExecStart=$(program_path)}"
  fi
  shift
  while [ $# -gt 0 ]; do
    if [ -n "$2" ]; then write_file "$drop_ins/$1" "$2"; else rm -f "$drop_ins/$1"; fi
    shift 2
  done
  rm -f "$drop_ins/$blocker"
  systemctl daemon-reload
}

# write_file PATH TEXT
write_file() {
  mkdir -p "$stage"
  printf '%s' "$2" > "$stage/text"
  replace "$stage/text" "$1" 0 644
}

# remove_files DIRECTORY NAME...
remove_files() {
  local name
  for name in "${@:2}"; do rm -f "$1/$name"; done
  [ $# = 1 ] || sync "$1"
}

# install_files DIRECTORY NAME...
install_files() {
  local directory=$1 name
  shift
  for name; do replace "$stage/files/$name" "$directory/$name" "${account[0]}" 600; done
}

# replace SOURCE TARGET OWNER MODE: whoever reads the target, also after a crash, finds the old file or the new one.
replace() {
  local directory=${2%/*}
  mkdir -p "$directory"
  install -o "$3" -m "$4" "$1" "$directory/.quorate-new"
  sync "$directory/.quorate-new"
  mv -T "$directory/.quorate-new" "$2"
  sync "$directory"
}

make_directory() { [ -d "$1" ] || install -d -o "${account[0]}" -g "$(id -g "${account[0]}")" -m 700 "$1"; }

remove_empty_directory() { rmdir "$1"; }

# systemctl does not sync the links by which it enables a unit.
sync_units() { find /etc/systemd/system -maxdepth 1 -type d -exec sync {} +; }

enable_service() {
  systemctl enable --quiet quorate
  sync_units
}

# block UNIT: stops a unit, and keeps reboots, dependencies and package upgrades from starting it.
block() {
  local pid
  pid=$(member_process "$(property MainPID "$1")")
  write_file "/etc/systemd/system/$1.d/$blocker" $'# Delete this file to use the unit again.\n[Unit]\nConditionPathExists=!/\n'
  systemctl daemon-reload
  if [ "$(property UnitFileState "$1")" = enabled ]; then systemctl disable --quiet -- "$1"; fi
  systemctl stop -- "$1"

  # With KillMode=process, systemd stops only the script that has started the member.
  local end=$((SECONDS + 90))
  if [ -n "$(member_process "$pid")" ]; then kill "$pid" || true; fi
  while [ -n "$(member_process "$pid")" ]; do
    if ((SECONDS >= end)); then echo "the process $pid of $1 does not exit" && return 1; fi
    sleep 0.2
  done
}

# restart OLD-UNIT: our unit is enabled before the old one is blocked, so that a reboot at any step starts the member.
restart() {
  systemctl daemon-reload
  enable_service
  if is_other_unit "$1"; then block "$1"; fi
  systemctl stop quorate
  rm -f "$restart_due"
  systemctl reset-failed quorate 2> /dev/null || true
  # The start does not block, because a member is ready only once its cluster has a quorum.
  systemctl start --no-block quorate
}

# disable UNIT...: stops and disables our service, and blocks these units.
disable() {
  local unit
  for unit; do if is_present "$unit"; then block "$unit"; fi; done
  if is_present quorate; then
    systemctl disable --quiet quorate
    systemctl stop quorate
  fi
  rm -f "$restart_due" "$drop_ins"/{deploy,zz-adopted}.conf
  systemctl daemon-reload
  sync_units
}

# delete_data DATA-DIR [WAL-DIR]: deletes only the names that a member gives, because these directories may hold other files.
delete_data() {
  local log=${2:-$1/member/wal} time='[0-9][0-9][0-9][0-9]-??-??T??-??-??.???' directory
  [ ! -d "$log" ] || find -H "$log" -maxdepth 1 -regextype egrep -regex '.*/([0-9a-f]{16}\.(wal|spare)|lock|reserve)' -delete
  for directory in "$log" "$1"; do
    # shellcheck disable=SC2086
    rm -rf "$directory"/etcd-$time "$directory"/{etcd-import,before-recovery-*}
  done
  rm -rf "$1"/fixtures/{client,peer}
  # The directory member, or one in it, may be a mount point.
  [ ! -d "$1/member" ] || find -H "$1/member" ! -type d -delete
  rm -rf "$1/member" 2> /dev/null || true
}

use_account() { account=("$@"); }

log() { journalctl --identifier=quorate --lines=5 --output=cat --no-pager --quiet; }

trap '' HUP
trap 'rm -rf "$stage"; rmdir "$state" 2> /dev/null' EXIT
exec 9>> "$lock_file" || exit
echo quorate-is-ready:

# An empty line arrives every few seconds. Without it, a connection that has died silently would keep the lock for hours.
while read -r -t 30 -a words; do
  [ "${#words[@]}" -gt 0 ] || continue
  request=("${words[0]}")
  for word in "${words[@]:2}"; do
    printf -v word %b "${word#=}"
    request+=("$word")
  done

  # The subshell below would forget the account.
  if [ "${request[0]}" = use_account ]; then "${request[@]}"; fi

  # The payload is read to its end even if the function fails, so that no part of it is ever taken for a request.
  output=$(
    if [ "${words[1]}" = 0 ]; then
      (set -e; "${request[@]}") < /dev/null 2>&1 | tail -c 2000000 | base64 -w 0
      exit "${PIPESTATUS[0]}"
    fi
    timeout 120 head -c "${words[1]}" | { (set -e; "${request[@]}") 2>&1; code=$?; cat > /dev/null; exit $code; } |
      tail -c 2000000 | base64 -w 0
    codes=("${PIPESTATUS[@]}")
    if [ "${codes[0]}" = 0 ]; then exit "${codes[1]}"; else exit 255; fi
  )
  code=$?
  [ "$code" != 255 ] || exit
  echo "$code $output"
done
