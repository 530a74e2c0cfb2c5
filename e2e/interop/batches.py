"""Uploads batches slowly through a reverse proxy, and checks that no line is silently lost.

Usage: batches.py PROXY_ADDRESS NODE_ADDRESS [--body-limit]

--body-limit: the proxy itself rejects bodies over 1 MiB with status 413.
"""

import http.client
import json
import socket
import sys
import threading
import time

PROXY, NODE = sys.argv[1:3]
HAS_BODY_LIMIT = "--body-limit" in sys.argv
LINE_BYTES = 2048
MIB = 2**20


def count():
    connection = http.client.HTTPConnection(NODE, timeout=120)
    connection.request("GET", "/v1/machines/lifecycle/count")
    return json.load(connection.getresponse())["total"]


def upload(sock, body, chunked):
    """Sends about 1 MiB per second, so that an eager server responds before the body has ended."""
    try:
        for start in range(0, len(body), 8 * LINE_BYTES):
            chunk = body[start : start + 8 * LINE_BYTES]
            sock.sendall(b"%x\r\n%s\r\n" % (len(chunk), chunk) if chunked else chunk)
            time.sleep(0.015)
        if chunked:
            sock.sendall(b"0\r\n\r\n")
    except OSError:
        pass  # The request was rejected early. The response says so.


def send(name, size, *, chunked=False, query=""):
    """Returns "complete", "incomplete" or an error status. Fails if lines were lost silently."""
    ids = [f"{name}-{number}" for number in range(size // LINE_BYTES)]
    lines = (json.dumps({"machine": "lifecycle", "id": id}).ljust(LINE_BYTES - 1) for id in ids)
    body = "".join(line + "\n" for line in lines).encode()
    framing = "Transfer-Encoding: chunked" if chunked else f"Content-Length: {len(body)}"
    before = count()

    host, port = PROXY.rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=120) as sock:
        sock.sendall(
            f"POST /v1/proposals{query} HTTP/1.1\r\nHost: {PROXY}\r\n"
            f"Content-Type: application/x-ndjson\r\n{framing}\r\n\r\n".encode()
        )
        threading.Thread(target=upload, args=(sock, body, chunked), daemon=True).start()
        response = http.client.HTTPResponse(sock)
        response.begin()
        if response.status != 200:
            assert count() == before, f"{name}: status {response.status}, but lines were applied"
            return response.status
        try:
            results = [json.loads(line) for line in response.read().splitlines()]
        except http.client.IncompleteRead:
            return "incomplete"

    if not results or results[-1].get("complete") is not True:
        return "incomplete"
    created = [result.get("id") for result in results[:-1] if result.get("outcome") == "created"]
    assert created == ids, f"{name}: the batch ended cleanly with {len(created)} of {len(ids)} lines"
    assert count() == before + len(ids)
    return "complete"


def check(name, expected, size, **options):
    # Caddy and Traefik occasionally abort a response that starts right after the request has ended.
    # That failure is visible, and clients retry it.
    for attempt in range(4):
        result = send(f"{name}-{attempt}", size, **options)
        print(f"{name}: {result}")
        if result != "incomplete" or result in expected:
            break
    assert result in expected, f"{name}: got {result}, expected one of {expected}"


check("small", ["complete"], 4 * LINE_BYTES)
check("medium", ["complete"], MIB // 5)
check("at-limit", ["complete"], MIB)
check("long", [413 if HAS_BODY_LIMIT else "complete"], MIB * 3 // 2)
check("chunked", ["complete"], MIB // 2, chunked=True)
# Full duplex cannot work through every proxy, but it must not fail silently.
check("duplex", ["complete", "incomplete", 400], MIB // 2, chunked=True, query="?stream=true")
