#!/usr/bin/env bash
# Caddy 2.11.2 and Traefik 3.7.1, with default settings, lose part of an HTTP/1.1 request body if the
# upstream sends response headers before it has read the whole body.
#
# The upstream below responds 200, reads the body, and then reports how many bytes it got. The client
# sends a chunked body of 524,288 bytes over about half a second. Without a proxy, all bytes arrive.
#
# Output seen in the first five attempts (None: the exchange failed visibly instead):
#   caddy: status 200, upstream got [262143, 262144, 311296, None, 262143] of 524288 bytes
#   traefik: status 200, upstream got [None, 262143, None, None, 286720] of 524288 bytes
#
# Likely cause: Go's HTTP/1 server discards unread request data when the response starts, unless full
# duplex is enabled. Quorate therefore reads a batch completely before it responds.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
micromamba create -q -y -p "$dir/env" --override-channels -c conda-forge caddy=2.11.2 traefik=3.7.1

HOME=$dir python3 - <<'PYTHON'
import http.client, socket, subprocess, threading, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

CHUNK, CHUNKS = b"x" * 16384, 32


class Upstream(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        self.wfile.write(b"1\r\n \r\n")
        total = 0
        try:
            while size := int(self.rfile.readline(), 16):
                total += len(self.rfile.read(size + 2)) - 2
            self.rfile.readline()
            self.wfile.write(b"8\r\n%8d\r\n0\r\n\r\n" % total)
        except (ValueError, OSError):
            self.close_connection = True

    def do_GET(self):
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


def upload(port):
    """Returns the number of bytes that the upstream got, or None if the exchange failed visibly."""
    sock = socket.create_connection(("127.0.0.1", port), timeout=60)
    try:
        sock.sendall(b"POST / HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n")
        for _ in range(CHUNKS):
            sock.sendall(b"%x\r\n%s\r\n" % (len(CHUNK), CHUNK))
            time.sleep(0.015)
        sock.sendall(b"0\r\n\r\n")
        response = http.client.HTTPResponse(sock)
        response.begin()
        return int(response.read()) if response.status == 200 else None
    except (OSError, ValueError, http.client.HTTPException):
        return None


def wait_until_ready(port):
    for _ in range(600):
        try:
            connection = http.client.HTTPConnection("127.0.0.1", port)
            connection.request("GET", "/")
            if connection.getresponse().status == 204:
                return
        except OSError:
            pass
        time.sleep(0.1)
    raise AssertionError("the proxy did not start")


server = ThreadingHTTPServer(("127.0.0.1", 0), Upstream)
threading.Thread(target=server.serve_forever, daemon=True).start()
upstream, sent = f"127.0.0.1:{server.server_port}", len(CHUNK) * CHUNKS
assert upload(server.server_port) == sent

with open("routes.yml", "w") as file:
    file.write(f"""http:
  routers: {{ r: {{ rule: 'PathPrefix(`/`)', service: s }} }}
  services: {{ s: {{ loadBalancer: {{ servers: [{{ url: 'http://{upstream}' }}] }} }} }}""")

for command in [
    "caddy reverse-proxy --from http://:{port} --to " + upstream,
    "traefik --entrypoints.web.address=127.0.0.1:{port} --providers.file.filename=routes.yml"
    " --global.checknewversion=false",
]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    arguments = ("env/bin/" + command.format(port=port)).split()
    proxy = subprocess.Popen(arguments, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        wait_until_ready(port)
        # The loss is a race, so one attempt may fail visibly instead.
        results = [upload(port) for _ in range(15)]
    finally:
        proxy.kill()
    print(f"{command.split()[0]}: status 200, upstream got {results} of {sent} bytes")
    assert any(got is not None and got < sent for got in results), "the behaviour has changed"
PYTHON
