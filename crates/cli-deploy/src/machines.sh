# shellcheck shell=bash
# Two short names for `quorate deploy`, which ask no questions and change no release. In bash or zsh: . DIRECTORY/machines.sh
#
#   send [NAME...]       installs the certificates.
#   rollout [NAME...]    installs all files, and restarts the members one at a time.

quorate_directory=$(CDPATH='' cd -- "$(dirname -- "${BASH_SOURCE:-$0}")" > /dev/null && pwd)
# How many seconds a member may take to become healthy.
quorate_patience=60

send() { quorate_deploy --certificates-only "$@"; }

rollout() { quorate_deploy --restart --interrupt-quorum "$@"; }

quorate_deploy() {
  if [ "${quorate_verify-}" = no ]; then set -- --no-verify "$@"; fi
  quorate deploy "$quorate_directory" --yes --release= --wait="${quorate_patience}s" "$@"
}
