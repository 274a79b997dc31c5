# shellcheck shell=bash disable=SC2029
# Brings the files of this directory to the members' machines, with ssh and sudo. In bash or zsh: . DIRECTORY/machines.sh
#
#   send [NAME...]       installs the certificates. It tries every machine, and names those that it missed.
#   rollout [NAME...]    checks the configuration on every machine, and then restarts one member after the other.
#     --overwrite        discards edits that were made on the machines
#     --skip=NAME,NAME   goes on although these members are down
#
# It expects the Debian package. Adapt it to your machines: `quorate init` writes it only if it is missing.

quorate_directory=$(CDPATH='' cd -- "$(dirname -- "${BASH_SOURCE:-$0}")" > /dev/null && pwd)
quorate_etc=/etc/quorate
# How many seconds a member may take to become healthy.
quorate_patience=60

send() (
  members=$(quorate_members "$@") || exit
  missed=
  while read -r name host _ <&3; do
    quorate_install "$name" "$host" -name '*.crt' -o -name server.key -o -name peer.key || missed="$missed $name"
  done 3<<< "$members"
  [ -z "$missed" ] || quorate_fail "these members did not get their certificates:$missed. When they are back, run: send$missed"
)

rollout() (
  overwrite='' skipped=''
  while [ $# -gt 0 ]; do
    case $1 in
      --overwrite) overwrite=yes ;;
      --skip=*) skipped=$skipped,${1#--skip=} ;;
      *) break ;;
    esac
    shift
  done

  quorate init "$quorate_directory" > /dev/null || exit
  # shellcheck disable=SC1091
  . "$quorate_directory/env"
  members=$(quorate_members "$@") || exit

  # No member restarts unless every machine has accepted its new configuration.
  while read -r name host _ <&3; do
    case $skipped, in *,"$name",*) continue ;; esac
    quorate_prepare "$name" "$host" "$overwrite" || quorate_fail "stopped at $name. No member was restarted"
  done 3<<< "$members"

  while read -r name host url <&3; do
    case $skipped, in *,"$name",*) continue ;; esac
    while read -r other _ other_url <&4; do
      case $skipped,$name, in *,"$other",*) continue ;; esac
      quorate_await "$other_url" || quorate_fail "$name was not restarted, because $other is not healthy"
    done 4<<< "$(quorate_members)"

    ssh "$host" "sudo mv $quorate_etc/quorate.yaml.new $quorate_etc/quorate.yaml &&
      sudo systemctl stop quorate && sudo systemctl start --no-block quorate" || quorate_fail "cannot restart $name"
    quorate_await "$url" || quorate_fail "$name is not healthy after its restart. Read its log, correct it, and run: rollout $name"
    echo "$name is restarted and healthy"
  done 3<<< "$members"
)

# Ends the calling function, which runs in a subshell.
quorate_fail() {
  echo "Error: $1" >&2
  exit 1
}

# Prints the name, the host and the client URL of the named members, or of all whose directories exist.
quorate_members() (
  for name in "$@"; do
    awk -v name="$name" '$1 == name { print; found = 1 } END { exit !found }' "$quorate_directory/members.txt" ||
      quorate_fail "$name is no member"
  done
  [ $# -gt 0 ] || while read -r name rest; do
    if [ -d "$quorate_directory/$name" ]; then echo "$name $rest"; fi
  done < "$quorate_directory/members.txt"
)

# quorate_install NAME HOST TEST...: installs the member's files that pass the tests of find. The configuration gets the
# name quorate.yaml.new, which the member does not read.
quorate_install() (
  stage=$(mktemp -d -t quorate.XXXXXX) || exit
  trap 'rm -rf "$stage"' EXIT
  find -L "$quorate_directory/$1" -maxdepth 1 -type f \( "${@:3}" \) -exec cp -t "$stage" {} + || exit
  if [ -e "$stage/quorate.yaml" ]; then mv "$stage/quorate.yaml" "$stage/quorate.yaml.new" || exit; fi

  case $2 in *:*) target="[$2]:" ;; *) target="$2:" ;; esac
  scp -qr "$stage" "$target" || exit
  ssh "$2" "sudo install -o quorate -m 600 ${stage##*/}/* $quorate_etc; code=\$?; rm -r ${stage##*/}; exit \$code"
)

# quorate_prepare NAME HOST OVERWRITE: installs a member's files beside its running configuration, and checks them.
quorate_prepare() (
  if [ -z "$3" ]; then
    installed=$(ssh "$2" "sudo cat $quorate_etc/quorate.yaml") || exit
    quorate init "$quorate_directory" --compare="$1" <<< "$installed" || exit
  fi

  # Not even --overwrite replaces a key of the backup, which cannot be read without it.
  while read -r key <&5; do
    [ -n "$key" ] || continue
    there=$quorate_etc/${key##*/}
    installed=$(ssh "$2" "if sudo test -e $there; then sudo sha256sum $there; fi") || exit
    [ -z "$installed" ] || [ "${installed%% *}  -" = "$(sha256sum < "$key")" ] ||
      quorate_fail "$there on $2 differs from $key. Put the key of the running backup into this directory"
  done 5<<< "$(find "$quorate_directory/$1" -maxdepth 1 -name 'backup*.key')"

  quorate_install "$1" "$2" ! -name '.*' ! -name member.yaml || exit
  ssh "$2" "cd $quorate_etc && sudo quorate server --check-config --config-file=quorate.yaml.new" > /dev/null
)

# Waits until the member at a URL is healthy. A full store does not count, because a higher quota needs a rollout.
quorate_await() (
  end=$((SECONDS + quorate_patience))
  until said=$(ETCDCTL_ENDPOINTS=$1 quorate ctl health 2>&1); do
    case $said in *'Active Alarm(s): NOSPACE '*) [[ $said = *CORRUPT* ]] || exit 0 ;; esac
    if [ $SECONDS -ge $end ]; then echo "$said" >&2 && exit 1; fi
    sleep 1
  done
)
