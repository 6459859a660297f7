#!/usr/bin/env bash
# Starts Redis and three nodes of app.js, and checks them. Then restarts n3 without its Redis adapter, and shows what canary reports.
set -euo pipefail
cd "$(dirname "$0")"

for program in canary node npm redis-server; do
  command -v "$program" >/dev/null || { echo "$program is missing; see examples/socketio/README.md" >&2; exit 2; }
done
[ -d node_modules/@opentelemetry ] || npm ci

export CHAT_PASSWORD=sesame-open
scratch=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$scratch"' EXIT

# start NAME READY COMMAND...: runs a server in the background, and returns when it has printed READY.
start() {
  local log=$scratch/$1.log ready=$2
  : >"$log"
  "${@:3}" >>"$log" 2>&1 &
  for _ in $(seq 600); do
    grep -q "$ready" "$log" && return
    kill -0 $! 2>/dev/null || break
    sleep 0.1
  done
  echo "$1 did not start:" | cat - "$log" >&2
  exit 2
}

start_node() { start "n$1" listening env "OTEL_SERVICE_NAME=n$1" node app.js "127.9.0.$1" 3000 redis://127.0.0.1:6399 "${@:2}"; }

echo "== Starting Redis and three nodes"
start redis "Ready to accept" redis-server --bind 127.0.0.1 --port 6399 --save "" --dir "$scratch"
for number in 1 2 3; do start_node $number; done
n3=$!

echo "== canary check"
canary check --config regions.toml --journal "$scratch/healthy.sqlite"

echo "== Restarting n3 without the Redis adapter"
kill $n3
wait $n3 || true
start_node 3 --without-adapter

echo "== canary check"
canary check --config regions.toml --journal "$scratch/failing.sqlite" || [ $? = 1 ]
