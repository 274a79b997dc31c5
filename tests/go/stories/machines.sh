# shellcheck shell=bash
# Machines from 10.0.0.1 on, as the Debian package leaves them. Source it in a shell with networks and mounts of its own.
#
# Each machine has its own network, /etc, /var/lib and home directory. The functions stand in for ssh, scp, sudo and systemctl. The member
# runs as the package's user, with the command and the initial configuration of the package; packaging/check runs it under systemd itself.

export MACHINES=$PWD/machines PACKAGING
PACKAGING=$(dirname "${BASH_SOURCE[0]}")/../../../packaging

ssh() {
  # shellcheck disable=SC2016
  local enter='mount --rbind "$0/etc" /etc && mount --bind "$0/lib" /var/lib && cd "$0/home" && eval "$1"'
  ADDRESS=$1 nsenter --net="/run/netns/$1" unshare --mount bash -c "$enter" "$MACHINES/$1" "${*:2}" < /dev/null
}

# scp FLAGS DIRECTORY HOST:
scp() { cp -r "$2" "$MACHINES/${3%:}/home"; }

sudo() { "$@"; }

systemctl() {
  local command
  case $1 in
    start | enable)
      command=$(sed -n 's|^ExecStart=/usr/bin|/run/netns|p' "$PACKAGING/debian/quorate.service")
      # shellcheck disable=SC2086
      (cd / && exec env -i flock /var/lib/running setpriv --reuid=quorate --regid=9999 --clear-groups $command) \
        >> "$MACHINES/../$ADDRESS.log" 2>&1 &
      ;;
    stop)
      # A member that was removed may exit by itself meanwhile.
      ip netns pids "$ADDRESS" | while read -r id; do
        if [ "$(cat "/proc/$id/comm" 2> /dev/null)" = quorate ]; then kill "$id" 2> /dev/null; fi
      done
      flock /var/lib/running true
      ;;
  esac
}
export -f sudo systemctl

# Makes the machines 10.0.0.1 to 10.0.0.3.
make_machines() {
  # The package's user may not enter the directory in which the program was built.
  touch /run/netns/quorate
  mount --bind "$(command -v quorate)" /run/netns/quorate
  ip link add machines type bridge
  ip address add 10.0.0.100/24 dev machines
  ip link set machines up
  add_machines machines 1 2 3
}

# add_machines BRIDGE NUMBER...
add_machines() {
  local number host
  for number in "${@:2}"; do
    host=10.0.0.$number
    ip netns add "$host"
    ip link add "port$number" type veth peer name eth0 netns "$host"
    ip link set "port$number" master "$1" up
    ip -n "$host" address add "$host/24" dev eth0
    ip -n "$host" link set eth0 up
    ip -n "$host" link set lo up

    install -d "$MACHINES/$host"/{etc/quorate,lib,home}
    install -d -m 700 -o 9999 "$MACHINES/$host/lib/quorate"
    install -m 644 /dev/stdin "$MACHINES/$host/etc/passwd" <<< "quorate:x:9999:9999::/var/lib/quorate:/bin/false"
    install -m 644 /dev/stdin "$MACHINES/$host/etc/hosts" <<< "127.0.0.1 localhost"
    install -m 644 "$PACKAGING/quorate.yaml" "$MACHINES/$host/etc/quorate"
  done
}
