"""The settings of a client, from its arguments and the environment."""

import ipaddress
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

#: The maximum number of bytes of the calls in one queue.
MAX_QUEUED_BYTES = 64 << 20
_DEFAULT_PORT = 7480
_URL_PORTS = {"http": 80, "https": 443}
_DEFAULT_TIMEOUT = 30.0
_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_DURATION = r"(\d+(?:\.\d+)?) ?(ms|s|m|h|d) ?"


@dataclass(frozen=True)
class Endpoint:
    """The address of a node."""

    scheme: str
    #: A name in ASCII, or an IP address without brackets.
    host: str
    port: int

    @property
    def authority(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}"


def parse_endpoints(endpoints: str | Sequence[str] | None, *, tls: bool) -> list[Endpoint]:
    if endpoints is None:
        endpoints = os.environ.get("QUORATE_ENDPOINTS") or "127.0.0.1"
    texts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    if any("@" in text for text in texts):
        # The message must not repeat the endpoint.
        raise ValueError("invalid endpoint: it cannot have a user name or a password; use a token")
    urls = [_endpoint(text.strip(), tls) for text in texts if text.strip()]
    if not urls:
        raise ValueError("the list of endpoints is empty")
    return urls


def _endpoint(text: str, tls: bool) -> Endpoint:
    invalid = f"invalid endpoint {text!r}: expected [http:// or https://]HOST[:PORT]"
    try:
        url = urlsplit(text if "://" in text else f"{'https' if tls else 'http'}://{text}")
        has_more = url.path.strip("/") or url.query or url.fragment
        host = (url.hostname or "").encode("idna").decode()
        if url.scheme in ("http", "https") and re.fullmatch(r"[\w.:%-]+", host) and not has_more:
            default_port = _URL_PORTS[url.scheme] if "://" in text else _DEFAULT_PORT
            return Endpoint(url.scheme, host, url.port or default_port)
    except ValueError as error:
        raise ValueError(invalid) from error
    raise ValueError(invalid)


def connection_headers(
    token: str | None, expect_cluster: str | None, endpoints: Sequence[Endpoint]
) -> dict[str, str]:
    """The headers of every request, including those of shared calls and of workers."""
    headers = {}
    if token := _parse_token(token, endpoints):
        headers["Authorization"] = f"Bearer {token}"
    name = os.environ.get("QUORATE_EXPECT_CLUSTER") if expect_cluster is None else expect_cluster
    if name:
        if not re.fullmatch("[A-Za-z0-9._-]{1,63}", name):
            rule = "use 1 to 63 ASCII letters, digits, `.`, `_` or `-`"
            raise ValueError(f"invalid cluster name {name!r}: {rule}")
        headers["Quorate-Cluster-Name"] = name
    return headers


def _parse_token(token: str | None, endpoints: Sequence[Endpoint]) -> str | None:
    token = (os.environ.get("QUORATE_TOKEN", "") if token is None else token).strip()
    if not token:
        return None
    if not re.fullmatch("[!-~]+", token):
        raise ValueError("the token must consist of visible ASCII characters")
    for url in endpoints:
        if url.scheme == "http" and not _is_loopback(url.host):
            raise ValueError(f"refusing to send the token unencrypted to {url}; use https://")
    return token


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def parse_timeout(timeout: float | None) -> float:
    if timeout is None:
        text = os.environ.get("QUORATE_TIMEOUT")
        if not text:
            return _DEFAULT_TIMEOUT
        if not re.fullmatch(f"({_DURATION})+", text):
            raise ValueError(f"invalid QUORATE_TIMEOUT {text!r}: expected a duration such as 10s")
        timeout = sum(float(count) * _SECONDS[unit] for count, unit in re.findall(_DURATION, text))
    if not timeout > 0:
        raise ValueError("the timeout must be positive")
    return timeout


def actor_header(actor: str | None) -> dict[str, str]:
    if actor is None:
        return {}
    if not re.fullmatch("[ -~]+", actor.strip()):
        raise ValueError(f"invalid actor {actor!r}: expected visible ASCII characters")
    return {"Quorate-Actor": actor.strip()}
