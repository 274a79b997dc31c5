# shellcheck shell=bash
# Machines from 10.0.0.1 on, as the Debian package leaves them. Source it in a shell with networks and mounts of its own.
#
# Each machine has its own network, /etc, /run, /var/lib and home directory. The scripts in machine/ stand in for ssh, sudo and systemctl.
# The member runs as the package's user, with the command and the initial configuration of the package. packaging/check-deploy uses the
# real programs.

export MACHINES=$PWD/machines PACKAGING
PACKAGING=$(dirname "${BASH_SOURCE[0]}")/../../../packaging
PATH=$(dirname "${BASH_SOURCE[0]}")/machine:$PATH

# The shell's own input holds the next commands of the test.
ssh() { command ssh "$@" < /dev/null; }

# The operator agrees to every plan.
quorate() {
  if [[ $1 = deploy || $1 = retire ]]; then command quorate "$@" <<< y; else command quorate "$@"; fi
}

# scp FLAGS DIRECTORY HOST:
scp() { cp -r "$2" "$MACHINES/${3%:}/home"; }

# power_off HOST: kills the machine's member.
power_off() {
  local id lock
  for id in $(ip netns pids "$1"); do
    if grep -sqx 'quorate\|etcd' "/proc/$id/comm"; then kill -9 "$id"; fi
  done
  for lock in "$MACHINES/$1"/run/{quorate,etcd}.service.running; do flock --shared "$lock" true; done
}

# Cuts the power of all machines, and then starts their enabled services.
reboot_machines() {
  local machine
  for machine in "$MACHINES"/*; do power_off "${machine##*/}"; done
  for machine in "$MACHINES"/*; do ssh "${machine##*/}" 'systemctl boot etcd && systemctl boot quorate'; done
}

# Prints the names of the machines on which any process runs.
busy_machines() {
  local machine
  for machine in "$MACHINES"/*; do
    if [ -n "$(ip netns pids "${machine##*/}")" ]; then echo "m${machine##*.}"; fi
  done
}

# Makes the machines 10.0.0.1 to 10.0.0.3.
make_machines() {
  # The package's user may not enter the directory in which the program was built.
  touch /run/netns/quorate
  mount --bind "$(type -P quorate)" /run/netns/quorate
  # The machines have this release already, so its file is never read.
  mkdir -p target/packages
  touch "target/packages/quorate_$(quorate --version | cut -d ' ' -f 2)_all.deb"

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

    install -d "$MACHINES/$host"/{etc/quorate,etc/systemd/system,lib,home,run/netns}
    install -d -m 700 -o 9999 "$MACHINES/$host/lib/quorate"
    install -m 644 /dev/stdin "$MACHINES/$host/etc/passwd" <<< "quorate:x:9999:9999::/var/lib/quorate:/bin/false"
    install -m 644 /dev/stdin "$MACHINES/$host/etc/hosts" <<< "127.0.0.1 localhost"
    install -m 644 "$PACKAGING/quorate.yaml" "$MACHINES/$host/etc/quorate"
  done
}
