#!/usr/bin/env bash
# openapi-python-client 0.29.1 generates a wrong client, without a warning, for an operation with a
# query parameter called `params`. The generated function collects the query in a local variable of
# that name, which hides the argument. The caller's value is never sent. Instead, each request has a
# `params` with the text of a Python dictionary, even if the caller left the argument out.
#
# Output seen:
#   with the argument:    {'limit': ['5'], 'params': ["{'limit': 5, 'params': {...}}"]}
#   without the argument: {'limit': ['5'], 'params': ["{'limit': 5, 'params': {...}}"]}
#
# So the query parameter of Quorate's API is called `where_params`.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check openapi-python-client==0.29.1

cat >openapi.yaml <<'YAML'
openapi: 3.1.0
info: { title: Orders, version: "1" }
paths:
  /orders:
    get:
      operationId: list_orders
      parameters:
        - { name: limit, in: query, schema: { type: integer } }
        - { name: params, in: query, schema: { type: string } }
      responses:
        "204": { description: There are none. }
YAML
echo 'post_hooks: []' >config.yaml
venv/bin/openapi-python-client generate --path=openapi.yaml --config=config.yaml --meta=none \
  --output-path=generated --fail-on-warning

venv/bin/python - <<'PYTHON'
from urllib.parse import parse_qs

import httpx
from generated import Client
from generated.api.default import list_orders

queries = []


def record(request):
    queries.append(parse_qs(request.url.query.decode()))
    return httpx.Response(204)


client = Client("http://orders.invalid", httpx_args={"transport": httpx.MockTransport(record)})
list_orders.sync_detailed(client=client, limit=5, params="blue")
list_orders.sync_detailed(client=client, limit=5)
print("with the argument:   ", queries[0])
print("without the argument:", queries[1])
assert queries[0] == queries[1] and "params" in queries[1], "the behaviour has changed"
PYTHON
