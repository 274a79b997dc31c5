#!/usr/bin/env bash
# Generates the TLS certificates of a cluster. One certificate authority (CA) signs for both clients and members, so list
# the members' names in --peer-cert-allowed-cn. `quorate init` creates two CAs instead, and also the configuration.
#
#   make.sh DIRECTORY [MEMBER=HOST[,HOST...]]...
#
#   make.sh pki m0=10.0.0.1,m0.example.com m1=10.0.0.2 m2=10.0.0.3
#
# HOST is a name or an address by which clients and other members reach the member. The directory then contains
#
#   ca.crt, ca.key                       the CA; keep its key away from the members
#   MEMBER/ca.crt                        a copy of the CA certificate
#   MEMBER/server.crt, MEMBER/server.key for --cert-file and --key-file
#   MEMBER/peer.crt, MEMBER/peer.key     for --peer-cert-file and --peer-key-file
#   client/ca.crt, client.crt, client.key for clients; with authentication, it logs in as the user `client`
#
# An existing CA and client certificate are reused, so a later run can add members. The script
# overwrites nothing: to renew certificates, move the directory of the member (or `client`) away and run it again.
# DAYS is how long certificates are valid. Without it, they are valid for 365 days, and each further member gets 30 days more, so
# that a forgotten renewal costs one member first. The CA is valid for ten years.
# If `quorate cert authority add` has put peer-ca.crt into the directory, that CA signs peer.crt.
set -euo pipefail
umask 077

fail() {
  echo "make.sh: $*" >&2
  exit 1
}

# issue FILE COMMON-NAME USAGES [ALTERNATIVE-NAMES [AUTHORITY]]: a key and a certificate that the CA signs.
issue() {
  local file=$1 name=$2 usages=$3 names=${4:-} authority=$folder/${5:-ca}
  openssl ecparam -name prime256v1 -genkey -noout -out "$file.key"
  openssl req -new -key "$file.key" -subj "/CN=$name" -out "$file.csr"
  {
    echo "basicConstraints = critical, CA:FALSE"
    echo "keyUsage = critical, digitalSignature"
    echo "extendedKeyUsage = $usages"
    echo "authorityKeyIdentifier = keyid"
    if [ -n "$names" ]; then echo "subjectAltName = $names"; fi
  } >"$file.ext"
  openssl x509 -req -in "$file.csr" -CA "$authority.crt" -CAkey "$authority.key" -days "$days" -sha256 \
    -set_serial "0x$(openssl rand -hex 16)" -extfile "$file.ext" -out "$file.crt" 2>"$file.log" ||
    fail "$(cat "$file.log")"
  rm "$file.csr" "$file.ext" "$file.log"
  chmod 0644 "$file.crt"
}

# alternative_names HOST,HOST...: the hosts in the form of subjectAltName.
alternative_names() {
  local host hosts list=
  IFS=, read -ra hosts <<<"$1"
  for host in "${hosts[@]}"; do
    if [[ $host =~ ^[0-9.]+$ || $host == *:* ]]; then list+=,IP:$host; else list+=,DNS:$host; fi
  done
  echo "${list#,}"
}

[ $# -gt 0 ] || fail "usage: make.sh DIRECTORY [MEMBER=HOST[,HOST...]]..."
command -v openssl >/dev/null || fail "openssl is missing"
folder=$1
shift
days=${DAYS:-365}
[[ $days =~ ^[1-9][0-9]*$ ]] || fail "DAYS is '$days': give a number of days"

# Everything is checked first, so that a refused run leaves nothing behind.
declare -A seen=()
for member in "$@"; do
  [[ $member =~ ^([A-Za-z0-9][A-Za-z0-9._-]*)=([A-Za-z0-9.:*-]+(,[A-Za-z0-9.:*-]+)*)$ ]] ||
    fail "'$member' is not MEMBER=HOST[,HOST...]"
  name=${BASH_REMATCH[1]}
  [ "$name" != client ] || fail "a member cannot have the name 'client': that directory is for clients"
  [ -z "${seen[$name]:-}" ] || fail "member '$name' is named twice"
  [ ! -e "$folder/$name" ] || fail "$folder/$name exists: move it away to make new certificates for this member"
  seen[$name]=1
done
for pair in "ca.crt ca.key" "ca.key ca.crt"; do
  read -r there other <<<"$pair"
  [ ! -e "$folder/$there" ] || [ -e "$folder/$other" ] || fail "$folder has $there, but no $other: both are needed"
done
[ $# -gt 0 ] || [ ! -e "$folder/client" ] || fail "$folder/client exists: move it away to make a new client certificate"

mkdir -p "$folder"
work=$(mktemp -d "$folder/.make.XXXXXX")
trap 'rm -rf "$work"' EXIT

if [ ! -e "$folder/ca.crt" ]; then
  openssl ecparam -name prime256v1 -genkey -noout -out "$work/ca.key"
  cat >"$work/ca.cnf" <<'END'
[req]
prompt = no
distinguished_name = name
x509_extensions = authority
[name]
CN = Quorate authority
[authority]
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
END
  openssl req -x509 -new -key "$work/ca.key" -config "$work/ca.cnf" -days 3650 -sha256 -out "$work/ca.crt"
  chmod 0644 "$work/ca.crt"
  mv "$work/ca.key" "$work/ca.crt" "$folder"
fi

peer_authority=ca
if [ -e "$folder/peer-ca.crt" ]; then peer_authority=peer-ca; fi

# The client gets the shortest validity, so it comes before the members.
if [ ! -e "$folder/client" ]; then
  mkdir "$work/client"
  cp -p "$folder/ca.crt" "$work/client/ca.crt"
  issue "$work/client/client" client clientAuth
  mv -T "$work/client" "$folder/client"
fi

shopt -s nullglob
for member in "$@"; do
  others=("$folder"/*/peer.crt)
  days=${DAYS:-$((365 + 30 * (${#others[@]} % 12)))}
  name=${member%%=*}
  names=$(alternative_names "${member#*=}")
  mkdir "$work/$name"
  cp -p "$folder/ca.crt" "$work/$name/ca.crt"
  cp -p "$folder/$peer_authority.crt" "$work/$name"
  issue "$work/$name/server" "$name" "serverAuth, clientAuth" "$names,DNS:localhost,IP:127.0.0.1"
  issue "$work/$name/peer" "$name" "serverAuth, clientAuth" "$names" "$peer_authority"
  mv -T "$work/$name" "$folder/$name"
done
