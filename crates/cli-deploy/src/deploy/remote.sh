# shellcheck shell=bash disable=SC2317
# The part of `quorate deploy` that runs on a machine, as root. It holds the machine's lock, and ends with the connection.
#
# A request is a line with the name of a function below, the size of the payload that follows the line, and the arguments. Each
# argument is "=" and base64, so that none is ever code. The reply is a line with the exit code and the output in base64. A
# request that has arrived is finished, even if the connection breaks meanwhile.

export LC_ALL=C PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
umask 022
cd / || exit

state=/var/lib/quorate-deploy
stage=$state/stage-$$
# This file exists from the first change of a file until the member has stopped, so an interrupted restart is not forgotten.
restart_due=$state/restart-due
lock_file=/run/quorate-deploy.lock
drop_ins=/etc/systemd/system/quorate.service.d

# lock SECONDS HOLDER: fails, and prints the present holder, if the lock is not free in time.
lock() {
  flock --wait "$1" 9 || { cat "$lock_file" && return 1; }
  printf '%s' "$2" > "$lock_file"
  rm -rf "$state"/stage-*
}

# Prints a line with a name and a value for each fact.
inspect() {
  local active pid program
  active=$(systemctl show --value --property=ActiveState quorate)
  pid=$(systemctl show --value --property=MainPID quorate)
  echo "service $active"
  echo "architecture $(uname -m)"
  echo "stage $stage"
  if [ -e "$restart_due" ] || [[ $(readlink "/proc/$pid/exe") = *' (deleted)' ]]; then echo "restart-due"; fi
  if [ -d /var/log/quorate ]; then echo "log-directory"; fi

  if [ -e "/proc/$pid/exe" ]; then echo "running $(exec -a quorate "/proc/$pid/exe" --version)"; fi
  if program=$(command -v quorate); then echo "program $("$program" --version)"; fi
  if command -v dpkg-query > /dev/null; then
    # shellcheck disable=SC2016
    echo "dpkg $(dpkg-query --show --showformat='${db:Status-Status} ${Version}' quorate 2> /dev/null)"
  fi
  cat "$drop_ins"/*.conf 2> /dev/null | sed -n 's/^ReadWritePaths=/writable /p'
}

# list DIRECTORY...: prints one of the files in these directories. A directory that cannot be read is an error.
list() {
  local directory
  for directory; do
    if [ -e "$directory" ]; then find -L "$directory" -maxdepth 2 -name lost+found -prune -o -type f ! -name lock -print -quit; fi
  done
}

# A network file system may hang.
is_directory() { timeout --signal=KILL 10 test -d "$1"; }

is_writable() { as_service_user timeout --signal=KILL 10 test -d "$1" -a -w "$1"; }

show() { if [ -e "$1" ]; then head -c 1048576 "$1"; fi; }

# sums FILE...: prints a line for each file, with its checksum or with "-" if it is missing.
sums() {
  local file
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

service_user() { if id quorate > /dev/null 2>&1; then echo quorate; else echo root; fi; }

as_service_user() { setpriv --reuid="$(service_user)" --regid="$(id -g "$(service_user)")" --init-groups "$@"; }

# add_user [DIRECTORY]: the user gets the ID of the owner of the backup's directory if that is free, since NFS goes by IDs.
add_user() {
  local owner same=()
  if id quorate > /dev/null 2>&1; then return; fi
  owner=$(timeout --signal=KILL 10 stat --format=%u "${1-}" 2> /dev/null) || owner=0
  if ((owner >= 100 && owner < 1000)) && ! getent passwd "$owner" > /dev/null; then same=(--uid "$owner"); fi
  useradd --system --user-group "${same[@]}" --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate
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

# A package up to release 0.5.0 would ask about the configuration, and restart the member.
install_package() {
  DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1 dpkg --force-confold --install "$stage/release"
  systemctl daemon-reload
}

# install_archive UNIT: replaces the program where it is. A machine without the service also gets its unit.
install_archive() {
  local program
  program=$(command -v quorate) || program=/usr/local/bin/quorate
  program=$(realpath -m "$program")

  if [ "$(systemctl show --value --property=LoadState quorate)" = not-found ]; then
    printf '%s' "${1/ExecStart=\/usr\/bin\/quorate/ExecStart=$program}" > "$stage/unit"
    replace "$stage/unit" /etc/systemd/system/quorate.service root 644
  fi
  replace "$stage/quorate" "$program" root 755
}

# install_files DIRECTORY NAME...
install_files() {
  local directory=$1 name
  shift
  for name; do replace "$stage/files/$name" "$directory/$name" quorate 600; done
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

make_directory() { [ -d "$1" ] || install -d -o quorate -g "$(id -g quorate)" -m 700 "$1"; }

remove_empty_directory() { rmdir "$1"; }

# allow_writes VALUE: lets the service write to one more directory.
allow_writes() {
  mkdir -p "$drop_ins"
  printf '[Service]\nReadWritePaths=%s\n' "$1" >> "$drop_ins/deploy.conf"
  sync "$drop_ins/deploy.conf"
  systemctl daemon-reload
}

# The start does not block, because a member is ready only once its cluster has a quorum.
restart() {
  systemctl daemon-reload
  systemctl stop quorate
  rm -f "$restart_due"
  systemctl reset-failed quorate 2> /dev/null || true
  systemctl enable --quiet quorate
  systemctl start --no-block quorate
}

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
    # The dot keeps the line ends that the shell would cut off.
    word=$(base64 -d <<< "${word#=}" && echo .)
    request+=("${word%.}")
  done

  # The payload is read to its end even if the function fails, so that no part of it is ever taken for a request.
  output=$(
    timeout 120 head -c "${words[1]}" | { (set -e; "${request[@]}") 2>&1; code=$?; cat > /dev/null; exit $code; } |
      tail -c 2000000 | base64 -w 0
    codes=("${PIPESTATUS[@]}")
    if [ "${codes[0]}" = 0 ]; then exit "${codes[1]}"; else exit 255; fi
  )
  code=$?
  [ "$code" != 255 ] || exit
  echo "$code $output"
done
