#!/bin/sh
# Changes the image of kubeadm's etcd on this node, and waits until the new member has started. Run it as root.
#
#   set-etcd-image.sh [--kill] IMAGE
#   set-etcd-image.sh --unpin
#
# --kill stops the old member with SIGKILL, for the members that cost etcd its quorum. docs/kubernetes.md has the procedures.
#
# The kubelet takes a changed manifest for a new pod. Before it starts that pod, it waits for up to a minute for the API server, which
# has just lost its store. So this script writes the UID of the running pod into the manifest, and the kubelet replaces only the
# container. The UID is a hash of the first manifest, so the script removes it when that manifest's image returns. Otherwise
# `kubeadm upgrade` would wait for a new UID that never comes.
#
# With a UID in the manifest, the kubelet does not notice other edits. So each procedure ends with --unpin, which removes the UID, and
# waits until the kubelet has replaced the pod.
set -eu

manifest=/etc/kubernetes/manifests/etcd.yaml
# The kubelet reads every file beside the manifest, so the new one is written elsewhere.
draft=/etc/kubernetes/etcd.yaml.new
start_limit_s=240

fail() {
  echo "$(uname -n): $*" >&2
  exit 1
}

# Prints the value of the manifest's first line that begins with a pattern.
setting() { sed -n "s|^$1\([^ ]*\).*|\1|p" "$manifest" | head -n 1; }

# Prints the ID of the process that listens at the member's peer port, if there is one.
member_pid() { ss -Hltnp "sport = :$peer_port" | sed -n 's/.*pid=\([0-9]*\).*/\1/p' | head -n 1; }

# Prints the UID of the static pod whose container etcd runs a process.
pod_uid() { sed -n 's|.*/\([0-9a-f]\{32\}\)/containers/etcd/.*|\1|p' "/proc/$1/mountinfo" | head -n 1; }

write_manifest() {
  cp -p "$manifest" "$draft"
  awk -v uid="$uid" -v image="$image" -v first_image="$first_image" '
    /^  uid: / || /^  # Delete the next line / { next }
    /^[ -]*image: / { sub(/image: .*/, "image: " image) }
    { print }
    /^metadata:/ && uid != "" && image != first_image {
      print "  # Delete the next line when you edit this file. Otherwise your edit takes effect only when the member happens to restart."
      print "  uid: \"" uid "\" # for " first_image
    }
  ' "$manifest" > "$draft"
  mv "$draft" "$manifest"
}

await_new_member() {
  deadline=$(($(date +%s) + start_limit_s))
  until pid=$(member_pid) && [ -n "$pid" ] && [ "$pid" != "$old_pid" ]; do
    [ "$(date +%s)" -lt "$deadline" ] ||
      fail "no member has started within $start_limit_s s. Read /var/log/pods/kube-system_etcd-*/etcd/*.log and the kubelet's log"
    sleep 1
  done
}

kills=
unpins=
if [ "${1:-}" = --kill ]; then
  kills=yes
  shift
elif [ "$*" = --unpin ]; then
  unpins=yes
fi
image=${1:-}
case "$unpins$#:$image" in
  yes*) ;;
  1:*[!A-Za-z0-9._/:@-]* | 1:-* | 1:) fail "\"$image\" is not the name of an image" ;;
  1:*) ;;
  *) fail "usage: set-etcd-image.sh [--kill] IMAGE, or set-etcd-image.sh --unpin" ;;
esac

[ -w "$manifest" ] || fail "cannot write $manifest. Run this as root on a control plane node"
[ "$(grep -c '^[ -]*image: ' "$manifest")" = 1 ] || fail "$manifest must name exactly one image"
grep -qx 'metadata:' "$manifest" || fail "$manifest is not laid out as kubeadm writes it"
copies=$(grep -lsx '  name: etcd' "${manifest%/*}"/* | grep -vx "$manifest" || true)
[ -z "$copies" ] || fail "move $copies out of that directory, because the kubelet would start it instead. Nothing was changed"
peer_port=$(setting ' *- --listen-peer-urls=[^ ]*:')
[ -n "$peer_port" ] || fail "$manifest has no --listen-peer-urls"

old_image=$(setting '[ -]*image: ')
old_pid=$(member_pid)
if [ -n "$unpins" ]; then
  if grep -q '^  uid: ' "$manifest"; then
    uid='' image=$old_image first_image=$old_image
    write_manifest
    await_new_member
  fi
  echo "$(uname -n): the manifest has no UID, so edits take effect"
  exit 0
fi

# A repeated command must not kill the new member.
if [ "$old_image" = "$image" ]; then
  [ -n "$old_pid" ] || fail "the manifest names $image already, but no member listens at port $peer_port"
  echo "$(uname -n): the manifest names $image already. Check that the running member is that image's"
  exit 0
fi

# A member that exits at its start has no process. Unless an earlier run has recorded the UID, the kubelet then replaces the pod.
if [ -n "$old_pid" ]; then
  uid=$(pod_uid "$old_pid")
  [ -n "$uid" ] || fail "the process at port $peer_port is not the static pod etcd. Nothing was changed"
else
  uid=$(setting '  uid: ' | tr -d '"')
fi
first_image=$(setting '  uid: [^ ]* # for ')
first_image=${first_image:-$old_image}

write_manifest
if [ -n "$kills" ] && [ -n "$old_pid" ]; then
  # The kubelet may have stopped the member already.
  kill -KILL "$old_pid" 2> /dev/null || true
fi
await_new_member
echo "$(uname -n): $image has started in place of $old_image"
if grep -q '^  uid: ' "$manifest"; then
  echo "$(uname -n): when all members serve, finish with --unpin, one node at a time"
fi
