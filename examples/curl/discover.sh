#!/usr/bin/env bash
# Prints the name and address of each instance of a service.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"
(($# == 1)) || fail "usage: discover.sh SERVICE"

call kv/range "{$(range "$1/")}" || exit
jq -r --arg prefix "$1/" '.kvs[]?
  | (.value // "" | @base64d | try fromjson.Addr | strings) as $address
  | "\(.key | @base64d | ltrimstr($prefix)) \($address)"' <<< "$reply"
