# shellcheck shell=bash disable=SC2154
# What the checks of the packages share. The script that sources it sets `work` to a directory, and defines `fail`.

# eventually WHAT COMMAND...
eventually() {
  local what=$1 until=$((SECONDS + 90))
  shift
  until "$@" > "$work/last.log" 2>&1; do
    [ "$SECONDS" -lt "$until" ] || fail "$what"
    sleep 0.2
  done
}

# must WHAT COMMAND...
must() {
  local what=$1
  shift
  "$@" > "$work/last.log" 2>&1 || fail "$what"
}

# check_manual DIRECTORY: every file that a page links to is shipped with it.
check_manual() {
  local links page target dead=()
  links=$(grep --recursive --include='*.md' --only-matching --perl-regexp '\]\(\K[^):#]+(?=[#)])' "$1") || fail "$1 has no manual"

  while IFS=: read -r page target; do
    [ -e "${page%/*}/$target" ] || dead+=("$target (${page##*/})")
  done <<< "$links"
  [ "${#dead[@]}" = 0 ] || fail "the manual in $1 has dead links: ${dead[*]}"
}

# first_process PARENT: prints the first process of the container that this process has started.
first_process() {
  local process=$1
  while process=$(pgrep --newest --parent "$process"); do
    if grep --quiet '^NSpid:.*[[:space:]]1$' "/proc/$process/status"; then
      echo "$process"
      return
    fi
  done
  return 1
}

# control_groups MACHINE: prints a machine's own control groups. In a common one, the services of all machines would be mixed up, and
# systemd-nspawn would change the group of the shell that has started it.
control_groups() {
  local controller path top
  while IFS=: read -r _ controller path; do
    case $controller in
      '') top=$(findmnt --noheadings --first-only --output=TARGET --types=cgroup2) ;;
      name=systemd) top=$(findmnt --noheadings --first-only --output=TARGET --types=cgroup --options=name=systemd) ;;
      *) continue ;;
    esac
    [ -z "$top" ] || echo "$top${path%/}/quorate-check-$$-$1"
  done < /proc/$$/cgroup
}

# enter_control_groups MACHINE: moves the calling subshell there.
enter_control_groups() {
  local group
  for group in $(control_groups "$1"); do mkdir -p "$group" && echo "$BASHPID" > "$group/cgroup.procs"; done
}

# remove_control_groups MACHINE
remove_control_groups() {
  local group
  for group in $(control_groups "$1"); do [ ! -d "$group" ] || find "$group" -type d -delete; done
}
