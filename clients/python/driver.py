"""Test driver for e2e/tests/it/clients: reads one JSON call per line and writes one result per line."""

import json
import sys

from quorate import Client, QuorateError

client = Client(timeout=120)
feed = None


def call(name, a):
    global client, feed
    if name == "connect":
        client = Client(a["endpoints"], **({"timeout": a["timeout_ms"] / 1000} if a.get("timeout_ms") else {}))
        feed = None
        return None
    if name == "apply":
        return client.apply(a["machine"], a["definition"])
    if name == "create":
        return client.create(a["machine"], a["id"], a.get("context"), key=a.get("key"))
    if name == "propose":
        return client.propose(a["machine"], a["id"], a["event"], a.get("data"), revision=a.get("revision"), lease=a.get("lease"), key=a.get("key"))
    if name == "propose_all":
        return client.propose_all(a["lines"])
    if name == "get":
        return client.get(a["machine"], a["id"])
    if name == "list":
        return list(client.list(a["machine"], state=a.get("state")))
    if name == "count":
        return client.count(a["machine"])
    if name == "position":
        return client.position(a["machine"])
    if name == "take":
        return client.take(a["machine"], a["state"], a["event"], max=a.get("max", 1), wait=a["wait_ms"] / 1000)
    if name == "watch":
        feed = feed or client.watch(a["machine"], position=a["position"])
        return [next(feed) for _ in range(a["count"])]
    raise ValueError(name)


for line in sys.stdin:
    request = json.loads(line)
    try:
        result = {"result": call(request.pop("call"), request)}
    except QuorateError as error:
        result = {"error": {"code": error.code, "applied": error.applied}}
    except ValueError as error:
        result = {"error": {"exception": repr(error)}}
    print(json.dumps(result), flush=True)
