# shellcheck shell=bash disable=SC2029,SC2030,SC2031
# Deploys the files of this directory to the members' machines, with ssh and sudo. In bash or zsh: . DIRECTORY/machines.sh
#
#   send [NAME...]       installs the certificates. It tries every machine, and names those that it missed.
#   rollout [NAME...]    checks the new files on every machine, and then restarts the members one at a time.
#     --skip=NAME,NAME   continues although these members are down
#
# Both compare the directory with what runs, and stop if something would be lost, unless --overwrite precedes the names.
# Both refuse a certificate that the member itself would reject. If its peers do accept it, run: quorate_verify=no rollout
#
# It expects the Debian package. Adapt it to your machines: `quorate init` writes it only if it is missing.

quorate_directory=$(CDPATH='' cd -- "$(dirname -- "${BASH_SOURCE:-$0}")" > /dev/null && pwd)
quorate_etc=/etc/quorate
# How many seconds a member may take to become healthy.
quorate_patience=60
# The exit code of a check that --overwrite overrides.
quorate_objection=10

send() (
  overwrite='' missed=''
  if [ "${1-}" = --overwrite ]; then overwrite=yes && shift; fi
  echo "Using $quorate_directory" >&2
  members=$(quorate_members "$@") || exit

  while read -r name host _ <&3; do
    quorate_send "$name" "$host" "$overwrite" || missed="$missed $name"
  done 3<<< "$members"
  [ -z "$missed" ] || quorate_fail "these members did not get their certificates:$missed. Correct the cause, and run: send$missed"
)

rollout() (
  overwrite='' skipped='' objected='' leaderless=''
  while [ $# -gt 0 ]; do
    case $1 in
      --overwrite) overwrite=yes ;;
      --skip=*) skipped=$skipped,${1#--skip=} ;;
      *) break ;;
    esac
    shift
  done

  echo "Using $quorate_directory" >&2
  quorate init "$quorate_directory" > /dev/null || exit
  # The variables of the operator's shell must not change which cluster is asked, or how the answers look.
  quorate_user=${ETCDCTL_USER-} quorate_password=${ETCDCTL_PASSWORD-}
  for variable in $(env | sed -n 's/^\(ETCDCTL_[A-Za-z0-9_]*\)=.*/\1/p'); do unset "$variable"; done
  # shellcheck disable=SC1091
  . "$quorate_directory/env"
  members=$(quorate_members "$@") || exit
  statuses=$(quorate_status "$ETCDCTL_ENDPOINTS")

  # No machine changes unless every machine has accepted its new files. The operator sees all objections before overriding them.
  while read -r name host _ <&3; do
    case $skipped, in *,"$name",*) continue ;; esac
    quorate_prepare "$name" "$host" "$statuses" "$*" || case $? in
      "$quorate_objection") objected=yes ;;
      *) quorate_fail "stopped at $name. No member was restarted" ;;
    esac
  done 3<<< "$members"
  [ -z "$objected" ] || [ -n "$overwrite" ] ||
    quorate_fail "no member was restarted. If you want all of the above, run: rollout --overwrite${skipped:+ --skip=${skipped#,}}${*:+ $*}"

  while read -r name host url <&3; do
    case $skipped, in *,"$name",*) continue ;; esac

    # The new configuration may name other client URLs than those at which the members run.
    installed=$(quorate_installed "$host") || quorate_fail "cannot read the configuration of $name"
    running=$(quorate_setting advertise-client-urls <<< "$installed")
    endpoints=${running:+$running,}$ETCDCTL_ENDPOINTS no_quorum=''
    cluster=$(quorate_cluster "$endpoints")
    listed=$(awk -v name="$name" '$1 == name { print $3 }' <<< "$cluster")
    if quorate_is_out "$listed,$running,$url"; then
      grep -q '^"Leader" : [1-9]' <<< "$(quorate_status "$endpoints")" || no_quorum=yes
    else
      quorate_may_stop "$name" "$cluster" "$skipped" || exit
    fi

    quorate_install "$name" "$host" "$(quorate_files "$name")" || quorate_fail "cannot install the files of $name"
    ssh "$host" "sudo systemctl stop quorate && sudo systemctl start --no-block quorate" || quorate_fail "cannot restart $name"
    quorate_await "$url" "$no_quorum" ||
      quorate_fail "$name is not healthy after its restart. Read its log, correct it, and run: rollout $name"
    if [ -n "$no_quorum" ]; then
      echo "$name is restarted. No leader was found before, so its health is checked at the end"
      leaderless=$leaderless,$name
    else
      echo "$name is restarted and healthy"
    fi
  done 3<<< "$members"

  while read -r name _ url <&3; do
    case $leaderless, in *,"$name",*) ;; *) continue ;; esac
    quorate_await "$url" || quorate_fail "$name is not healthy. If other members still have a wrong configuration, run: rollout"
    echo "$name is healthy"
  done 3<<< "$members"
)

# Exits the calling function, which runs in a subshell.
quorate_fail() {
  echo "Error: $1" >&2
  exit 1
}

# Prints the name, the host and the client URL of the named members, or of all whose directories exist.
quorate_members() (
  for name in "$@"; do
    awk -v name="$name" '$1 == name { print; found = 1 } END { exit !found }' "$quorate_directory/members.txt" ||
      quorate_fail "$name is not a member"
  done
  [ $# -gt 0 ] || while read -r name rest; do
    if [ -d "$quorate_directory/$name" ]; then echo "$name $rest"; fi
  done < "$quorate_directory/members.txt"
)

# Prints the names of the files that a member needs on its machine.
quorate_files() {
  find -L "$quorate_directory/$1" -maxdepth 1 -type f ! -name '.*' ! -name member.yaml | sed 's|.*/||' | sort
}

# Prints the configuration file of a machine, if it has one.
quorate_installed() {
  ssh "$1" "if sudo test -e $quorate_etc/quorate.yaml; then sudo cat $quorate_etc/quorate.yaml; fi"
}

# Prints the value of a key in the configuration on standard input, without quotes, spaces and comments.
quorate_setting() {
  awk -v key="$1" '{ sub(/(^|[ \t])#.*/, ""); gsub(/["\047\r]/, "") }
    /^[^ \t]/ { inside = sub("^" key " *:", ""); if (inside) value = "" }
    inside { gsub(/[ \t]/, ""); value = value $0 } END { print value }'
}

# quorate_send NAME HOST OVERWRITE
quorate_send() (
  files=$(quorate_files "$1" | grep -E '\.crt$|^(server|peer)\.key$')
  quorate_compare "$1" "$2" "$files" || {
    [ $? = "$quorate_objection" ] || exit 1
    [ -n "$3" ] || quorate_fail "$1 keeps its certificates. If you want to replace them, run: send --overwrite $1"
  }

  # Release 0.4.0 has no check, and its members need certificates, too.
  said=$(quorate_check "$1" "$2" "$files" 2>&1) || [[ $said = *'not defined: -check-config'* ]] ||
    quorate_fail "$1 could not start with these certificates: ${said#Error: }"
  quorate_ensure_accepted "$1" "$said"
  quorate_install "$1" "$2" "$files"
)

# quorate_ensure_accepted NAME OUTPUT_OF_CHECK: exits if others would reject a certificate of the member. Health does not show
# that, because open connections survive, and because a member that its peers cannot dial still dials them.
quorate_ensure_accepted() {
  rejected=$(sed -n 's/^Warning: \(.* port would be rejected: \)/\1/p' <<< "$2")
  [ -z "$rejected" ] || [ "${quorate_verify-}" = no ] ||
    quorate_fail "the files of $1 were not installed, because $rejected. \`quorate cert renew DIRECTORY $1=HOST\` issues a certificate"
}

# quorate_prepare NAME HOST STATUSES CHOSEN_NAMES: checks a member's new files, and compares them with what runs. It changes nothing.
quorate_prepare() (
  code=0 files=$(quorate_files "$1")
  installed=$(quorate_installed "$2") || exit 1
  quorate init "$quorate_directory" --compare="$1" <<< "$installed" || code=$quorate_objection
  quorate_compare "$1" "$2" "$(grep -vx quorate.yaml <<< "$files")" || code=$?
  [ "$code" = 0 ] || [ "$code" = "$quorate_objection" ] || exit 1

  said=$(quorate_check "$1" "$2" "$files" 2>&1) || { echo "$said" >&2 && exit 1; }
  quorate_ensure_accepted "$1" "$said"
  grep -v '^The ' <<< "$said" >&2 || true
  case $said in
    *'Warning: force-new-cluster:'*)
      quorate_fail "force-new-cluster is never rolled out. Remove it. If the quorum is lost, use \`quorate recover\`, or set it on one machine" ;;
    *': unknown key in the configuration file'*)
      echo "Error: $1 would ignore the unknown key. Correct or remove it" >&2
      code=$quorate_objection
      ;;
  esac

  statuses=$3 running=$(quorate_setting advertise-client-urls <<< "$installed")
  if [[ $statuses != *DBSizeInUse* && -n $running ]]; then statuses=$(quorate_status "$running"); fi

  for key in initial-advertise-peer-urls listen-peer-urls; do
    quorate_changes "$1" "$key" "$installed" || continue
    quorate_may_move "$1" "$key" "$(quorate_cluster "${running:+$running,}$ETCDCTL_ENDPOINTS")" "$statuses" "$4" || code=$?
    [ "$code" != 1 ] || exit 1
    break
  done

  if [[ $statuses != *DBSizeInUse* ]] && quorate_changes "$1" quota-backend-bytes "$installed"; then
    echo "Error: the quota-backend-bytes of $1 would change, and the size of the data is unknown, because no member reports it" >&2
    code=$quorate_objection
  fi

  # A store that is full already does not count, unless its quota falls.
  quota=$(sed -n 's/^The quota is \([0-9]*\) bytes\.$/\1/p' <<< "$said")
  used=$(awk -v quota="${quota:-0}" '/^"DBSizeInUse"/ { used = $3 }
    /^"DBSizeQuota"/ && quota > 0 && used >= quota && ($3 > quota || $3 < 0) { print used; exit }' <<< "$statuses")
  if [ -n "$used" ]; then
    echo "Error: $1 would refuse writes, because its quota-backend-bytes would be $quota, and the data takes $used bytes" >&2
    code=$quorate_objection
  fi
  exit "$code"
)

# quorate_may_move NAME KEY CLUSTER STATUSES CHOSEN_NAMES: succeeds if the member would listen at the peer URLs that the member list
# has for it. A member that its peers cannot dial still dials them, and looks healthy until the last one has restarted.
quorate_may_move() (
  config=$quorate_directory/$1/quorate.yaml
  advertised=$(quorate_setting initial-advertise-peer-urls < "$config")
  listening=,$(quorate_setting listen-peer-urls < "$config"),
  listed=$(awk -v name="$1" '$1 == name { print $2 }' <<< "$3")
  has_leader=$(grep '^"Leader" : [1-9]' <<< "$4" || true)

  if [ "$(quorate_lines "$advertised")" != "$(quorate_lines "$listed")" ]; then
    reason="the $2 of $1 would change, and the member list does not have $advertised for it"
    # Without a quorum, the list cannot be updated, and a restart has no quorum to lose.
    [ -z "$has_leader" ] || [ -z "$listed" ] ||
      quorate_fail "$reason. Move one member at a time: quorate ctl member update $1 --peer-urls=$advertised && rollout $1"
  else
    while read -r url; do
      case $listening in *,"$url",* | *,"${url%%:*}://0.0.0.0:${url##*:}",* | *,"${url%%:*}://[::]:${url##*:}",*) exit 0 ;; esac
    done <<< "$(quorate_lines "$advertised")"

    reason="the $2 of $1 would change, and it may not listen at $advertised, where its peers dial it"
    [ -z "$has_leader" ] || [ "$5" = "$1" ] ||
      quorate_fail "$reason. If that URL does lead there, as with NAT or a DNS name, change one member at a time: rollout --overwrite $1"
  fi
  echo "Error: $reason" >&2
  exit "$quorate_objection"
)

# Prints the items of a comma-separated list as sorted lines.
quorate_lines() {
  tr , '\n' <<< "$1" | sed '/^$/d' | sort -u
}

# quorate_changes NAME KEY INSTALLED: succeeds if the member's new file gives a key another value than the installed one.
quorate_changes() {
  [ "$(quorate_setting "$2" <<< "$3")" != "$(quorate_setting "$2" < "$quorate_directory/$1/quorate.yaml")" ]
}

# quorate_compare NAME HOST FILES: objects to each of these files on the machine that this directory has never held.
quorate_compare() (
  code=0
  sums=$(ssh "$2" "cd $quorate_etc && for file in $(quorate_quote "$3"); do
    if sudo test -e \"\$file\"; then sudo sha256sum \"\$file\" || exit; fi; done") || exit 1

  while read -r sum file; do
    own=$quorate_directory/$1/$file
    if [ -z "$sum" ] || [ "$sum  -" = "$(sha256sum < "$own")" ]; then continue; fi
    # Not even --overwrite replaces a key of the backup, which cannot be read without it.
    case $file in backup*.key)
      quorate_fail "$quorate_etc/$file on $2 differs from $own. Put the key of the running backup into this directory" ;;
    esac
    if ! grep -qsx "$sum" "$quorate_directory/$1/.history"; then
      echo "Error: $quorate_etc/$file on $2 was changed there, or comes from another directory" >&2
      code=$quorate_objection
    fi
  done <<< "$sums"
  exit "$code"
)

# quorate_check NAME HOST FILES: checks, as the service's user, whether the member could start once it has these files.
quorate_check() (
  new=$quorate_etc/.new config=$quorate_etc/quorate.yaml
  if grep -qx quorate.yaml <<< "$3"; then config=$new/quorate.yaml; fi
  edits=$(while read -r file; do printf '%s\n' "-es#$quorate_etc/($file)([]}\"',[:space:]]|\$)#$new/\\1\\2#g"; done <<< "$3")

  quorate_with_files "$1" "$2" "$3" "sudo sed -E $(quorate_quote "$edits") $config | sudo install -o quorate -m 600 /dev/stdin $new/.yaml &&
    sudo setpriv --reuid=quorate --regid=\$(id -g quorate) --init-groups quorate server --check-config --config-file=$new/.yaml"
)

# quorate_install NAME HOST FILES
quorate_install() (
  # .history must also list the files that the operator has put into the member's directory.
  history_file=$quorate_directory/$1/.history
  umask 077
  while read -r file; do
    sum=$(sha256sum < "$quorate_directory/$1/$file") || exit
    grep -qsx "${sum%% *}" "$history_file" || echo "${sum%% *}" >> "$history_file" || exit
  done <<< "$3"

  quorate_with_files "$1" "$2" "$3" "sudo mv $quorate_etc/.new/* $quorate_etc"
)

# quorate_with_files NAME HOST FILES COMMAND: runs a command on the machine while these files are in .new, which the member does not read.
quorate_with_files() (
  stage=$(mktemp -d -t quorate.XXXXXX) || exit
  trap 'rm -rf "$stage"' EXIT
  while read -r file; do cp "$quorate_directory/$1/$file" "$stage" || exit; done <<< "$3"

  case $2 in *:*) target="[$2]:" ;; *) target="$2:" ;; esac
  scp -qr "$stage" "$target" || exit
  new=$quorate_etc/.new
  ssh "$2" "sudo rm -rf $new && sudo install -d -m 755 $new && sudo install -o quorate -m 600 ${stage##*/}/* $new && (cd / && $4)
    code=\$?; sudo rm -rf $new ${stage##*/}; exit \$code"
)

# Turns lines into words for the shell of a machine.
quorate_quote() {
  sed "s/'/'\\\\''/g; s/.*/'&'/" <<< "$1" | tr '\n' ' '
}

# quorate_ctl URLS WORD...: runs `quorate ctl` as the file env says, and prints its output and its errors. If a member takes no user
# from the certificate, the command is repeated with the login of the operator's shell.
quorate_ctl() (
  export ETCDCTL_ENDPOINTS="$1"
  shift
  said=$(quorate ctl "$@" 2>&1) && code=0 || code=$?
  if [[ $said = *'user name is empty'* && -n ${quorate_user-} ]]; then
    said=$(ETCDCTL_USER=$quorate_user ETCDCTL_PASSWORD=$quorate_password quorate ctl "$@" 2>&1 < /dev/null) && code=0 || code=$?
  fi
  printf '%s\n' "$said"
  exit "$code"
)

# Prints the status of each member that answers at these URLs.
quorate_status() {
  quorate_ctl "$1" endpoint status -w fields | grep '^"' || true
}

# Prints the name, the peer URLs and a client URL of each member of the cluster at these URLs. A member that has never started
# has its ID as its name, and no client URL.
quorate_cluster() {
  quorate_ctl "$1" member list --consistency=s -w simple |
    awk -F ', ' '$2 ~ /^(un)?started$/ { sub(/,.*/, "", $5); print ($3 == "" ? $1 : $3), $4, $5 }' || true
}

# Succeeds if the member at a URL answers, and says that it has no leader.
quorate_has_no_leader() {
  grep -qx '"Leader" : 0' <<< "$(quorate_status "$1")"
}

# Succeeds if a member is down or has no leader, at each of its URLs. Its restart then takes nothing from the quorum.
quorate_is_out() (
  while read -r url <&4; do
    # The health check outlasts an ordinary election.
    if said=$(quorate_ctl "$url" health); then exit 1; fi
    # The warnings may quote the refused connections of others, such as the backup's.
    grep -q '^[^ ]* is unhealthy: .*connection refused' <<< "$said" || quorate_has_no_leader "$url" || exit 1
  done 4<<< "$(quorate_lines "$1")"
)

# quorate_may_stop NAME CLUSTER SKIPPED: waits until all other members are healthy, also those that this directory lacks.
quorate_may_stop() (
  while read -r other _ url <&4; do
    case $3,$1, in *,"$other",*) continue ;; esac
    if [ -z "$url" ] || ! quorate_await "$url"; then
      quorate_fail "$1 was not restarted, because $other is not healthy. Repair or remove that member, or pass --skip=$other"
    fi
  done 4<<< "${2:-$(quorate_members)}"
)

# quorate_await URL [NO_QUORUM]: waits until a member is healthy, or only until it answers if the cluster had no quorum.
# A full store does not count, because a higher quota needs a rollout.
quorate_await() (
  end=$((SECONDS + quorate_patience))
  until said=$(quorate_ctl "$1" health); do
    case $said in *'Active Alarm(s): NOSPACE '*) [[ $said = *CORRUPT* ]] || exit 0 ;; esac
    if [ -n "${2-}" ] && quorate_has_no_leader "$1"; then exit 0; fi
    if [ $SECONDS -ge $end ]; then echo "$said" >&2 && exit 1; fi
    sleep 1
  done
)
