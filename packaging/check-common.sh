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
