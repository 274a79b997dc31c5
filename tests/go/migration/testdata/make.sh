#!/usr/bin/env bash
# Makes the data folder of a killed real etcd for TestImportOfOlderEtcds:
#   make.sh ETCD ETCDCTL VERSION
# ETCD is a server of that version: Debian's for 3.4, else built from its Go module (go.etcd.io/etcd/server/v3 at the
# version, a main that calls etcdmain.Main(os.Args)). ETCDCTL is any of 3.5 or later.
set -euo pipefail
etcd=$1 version=$3 here=$(cd "$(dirname "$0")" && pwd) work=$(mktemp -d) port=${PORT:-36200}
ctl() { "$etcdctl" --endpoints "http://127.0.0.1:$port" "$@"; }
etcdctl=$2
"$etcd" --name old --data-dir "$work/data" --snapshot-count 200 --backend-batch-interval 1h --backend-batch-limit 300 \
  --listen-client-urls "http://127.0.0.1:$port" --advertise-client-urls "http://127.0.0.1:$port" \
  --listen-peer-urls "http://127.0.0.1:$((port + 1))" --initial-advertise-peer-urls "http://127.0.0.1:$((port + 1))" \
  --initial-cluster "old=http://127.0.0.1:$((port + 1))" >"$work/log" 2>&1 &
pid=$!
trap 'kill -9 $pid 2>/dev/null || true; rm -rf "$work"' EXIT
until ctl endpoint health >/dev/null 2>&1; do sleep 0.1; done
lease=$(ctl lease grant 9000 | awk '{print $2}')
ctl put leased value --lease="$lease" >/dev/null
for number in $(seq 1 250); do ctl put "/key/$((number % 40))" "value $number" >/dev/null; done
ctl del --prefix /key/1 >/dev/null
ctl compact 120 >/dev/null
ctl user add alice:secret >/dev/null
ctl role add reader >/dev/null
ctl role grant-permission reader read /key/ --prefix >/dev/null
ctl user grant-role alice reader >/dev/null
# What follows is in its log only.
for number in $(seq 1 20); do ctl put "/late/$number" "value" >/dev/null; done
ctl del /late/7 >/dev/null
ctl endpoint hashkv -w json >"$here/etcd-$version.json"
kill -9 $pid
wait $pid 2>/dev/null || true
# Its log is written out with zeros, which need not be kept.
mkdir "$work/small"
cp -r --sparse=always "$work/data" "$work/small/data"
tar -C "$work/small" --sparse -czf "$here/etcd-$version.tar.gz" data
