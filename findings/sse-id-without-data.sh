#!/usr/bin/env bash
# Two clients depart from the HTML standard, in opposite ways, on a server-sent event block that has an
# `id` but no `data`. The standard ("Interpreting an event stream", steps to dispatch the event) says
# to update the last event ID and to dispatch nothing.
#
# - httpx-sse 0.4.3 yields an event with empty data.
# - eventsource 4.1.1 does not update the last event ID, so it reconnects with the previous one.
#
# Output seen:
#   httpx-sse: [('1', 'a'), ('2', '')]
#   eventsource: Last-Event-ID 1
#
# Quorate therefore sends feed positions as named events with data.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m pip install -q --disable-pip-version-check --target python httpx==0.28.1 httpx-sse==0.4.3
npm install --silent --prefix . --ignore-scripts --no-audit --no-fund eventsource@4.1.1 eventsource-parser@3.1.1
export STREAM=$'id: 1\ndata: a\n\nid: 2\n\n'

PYTHONPATH=python python3 - <<'PYTHON' | tee seen
import os, httpx, httpx_sse

response = httpx.Response(200, headers={"Content-Type": "text/event-stream"}, text=os.environ["STREAM"])
print("httpx-sse:", [(event.id, event.data) for event in httpx_sse.EventSource(response).iter_sse()])
PYTHON

node --input-type=module - <<'JS' | tee -a seen
import { createServer } from "node:http";
import { EventSource } from "eventsource";

const server = createServer((request, response) => {
  const id = request.headers["last-event-id"];
  if (id) {
    console.log("eventsource: Last-Event-ID", id);
    process.exit(0);
  }
  response.writeHead(200, { "Content-Type": "text/event-stream" }).end(process.env.STREAM);
}).listen(0, "127.0.0.1", () => new EventSource(`http://127.0.0.1:${server.address().port}/`));
JS

diff seen - <<'EXPECTED'
httpx-sse: [('1', 'a'), ('2', '')]
eventsource: Last-Event-ID 1
EXPECTED
