#!/usr/bin/env bash
# `temporal server start-dev --ip 127.0.0.2` (CLI 1.7.0, server 1.31.0) starts without an error, and
# passes its health check. But it cannot start a workflow, because its services listen on that
# address and call each other at 127.0.0.1.
#
# Output seen:
#   127.0.0.1: SERVING, started
#   127.0.0.2: SERVING, not started
#
# Quorate's tests give each process a loopback address of its own. The test of the page "Coming from
# Temporal" uses 127.0.0.1 instead.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
micromamba create -q -y -p "$dir/env" --override-channels -c conda-forge temporalio-cli=1.7.0 >/dev/null
cd "$dir"
export HOME=$dir PATH=$dir/env/bin:$PATH

for ip in 127.0.0.1 127.0.0.2; do
  port=$((20000 + RANDOM % 10000))
  temporal server start-dev --headless --ip $ip --port $port >"$ip.log" 2>&1 &
  for _ in {1..60}; do
    health=$(temporal operator cluster health --address $ip:$port 2>/dev/null) && break
    sleep 1
  done
  temporal workflow start --address $ip:$port --type Any --task-queue any --command-timeout 20s \
    >/dev/null 2>&1 && result=started || result='not started'
  echo "$ip: $health, $result" | tee -a results
done
[ "$(cat results)" = $'127.0.0.1: SERVING, started\n127.0.0.2: SERVING, not started' ] ||
  { echo "the behaviour has changed" >&2 && exit 1; }
