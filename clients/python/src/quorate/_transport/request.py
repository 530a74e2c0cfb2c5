"""Requests, and the JSON in them."""

import importlib
import json
import math
import os
import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from functools import cache
from types import ModuleType
from typing import Any, Literal, TypeAlias
from urllib.parse import quote, urlencode

#: The upload rate that is assumed when a large request seems silent.
_SLOW_LINK_BYTES_PER_SECOND = 256 << 10
_NEEDS_NO_QUOTING = re.compile(r"[\w-]+", re.ASCII)

JSON_HEADERS = {"Content-Type": "application/json"}

_Param: TypeAlias = str | int | float | bool | datetime | timedelta
#: The values of the `$name`s in a `where`.
Params: TypeAlias = Mapping[str, _Param | Sequence[_Param]]


@dataclass(eq=False)
class Request:
    """One HTTP request, which may be sent to several nodes."""

    method: str
    path: str
    query: Mapping[str, Any] = field(default_factory=dict)
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    #: The seconds for which a node may hold the request.
    wait: float = 0
    #: Whether the request may be sent again after an attempt that may have been applied.
    idempotent: bool = True
    #: Whether it changes nothing, although its method is not GET.
    is_read: bool = False
    #: A "batch" response is of use even if it is cut short. The caller reads a "stream" itself.
    response: Literal["whole", "batch", "stream"] = "whole"
    #: The headers of its trace context, if that is not the current one.
    trace: Mapping[str, str] | None = None

    def expected_silence(self) -> float:
        """The seconds that may pass before even a healthy node begins its response."""
        return self.wait + len(self.body) / _SLOW_LINK_BYTES_PER_SECOND

    def target(self) -> str:
        query = {
            name: encode(value) if isinstance(value, bool | dict) else value
            for name, value in self.query.items()
            if value is not None
        }
        return f"{self.path}?{urlencode(query)}" if query else self.path


def trace_context() -> dict[str, str]:
    """The W3C trace context of the caller, if the application uses OpenTelemetry."""
    headers: dict[str, str] = {}
    if "opentelemetry.context" in sys.modules:
        _opentelemetry("propagate").inject(headers)
    return headers


def join_trace(traceparent: str) -> None:
    """Makes a remote span the current one, if the application uses OpenTelemetry.

    The change lasts as long as the current `contextvars.Context`.
    """
    if "opentelemetry.context" in sys.modules:
        context = _opentelemetry("context")
        w3c = _opentelemetry("trace.propagation.tracecontext").TraceContextTextMapPropagator()
        context.attach(w3c.extract({"traceparent": traceparent}, context.get_current()))


@cache
def _opentelemetry(module: str) -> ModuleType:
    return importlib.import_module(f"opentelemetry.{module}")


def id_text(id: object) -> str:
    """The text of an id, which may also be a number or a UUID."""
    if id is None:
        raise TypeError("an id or a name is None")
    return str(id)


def path(*segments: str | int) -> str:
    """A path below `/v1`."""
    if "" in segments:
        raise ValueError("an id or a name must not be empty")
    if _NEEDS_NO_QUOTING.fullmatch("".join(map(id_text, segments))):
        return "/v1/" + "/".join(map(str, segments))
    # A proxy would resolve the ids "." and "..".
    quoted = (quote(str(segment), safe="") for segment in segments)
    return "/v1/" + "/".join(s.replace(".", "%2E") if s in (".", "..") else s for s in quoted)


def present(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def duration(seconds: float | None) -> str | None:
    # The API has no duration of zero.
    return f"{math.ceil(seconds * 1000)}ms" if seconds else None


def in_utc(time: datetime) -> datetime:
    if not isinstance(time, datetime):
        raise TypeError(f"expected a datetime with a time zone, not {time!r}")
    if time.utcoffset() is None:
        raise ValueError(f"{time} has no time zone")
    return time.astimezone(timezone.utc)


def bind(params: Mapping[str, Any] | None) -> dict[str, Any] | None:
    """Returns a copy of bound parameters, with the texts that `timestamp` and `duration` read."""

    def convert(value: object) -> object:
        if isinstance(value, datetime):
            return in_utc(value).isoformat()
        if isinstance(value, timedelta):
            return f"{value // timedelta(microseconds=1)}us"
        return [convert(item) for item in value] if isinstance(value, list | tuple) else value

    return None if params is None else {name: convert(value) for name, value in params.items()}


def random_id() -> str:
    return os.urandom(16).hex()


def key_or_random(key: str | None) -> str:
    if key is None:
        return random_id()
    if not re.fullmatch("[!-~]{1,64}", key):
        raise ValueError(f"invalid key {key!r}: expected 1 to 64 visible ASCII characters")
    return key


def encode(value: object) -> bytes:
    """Raises `TypeError` or `ValueError` if the value cannot be written as JSON."""
    return _ENCODER.encode(value).encode()


#: Quotes a string for JSON.
json_string = json.encoder.encode_basestring


def _as_dict(value: object) -> dict[Any, Any]:
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"a value of type {type(value).__name__} cannot be written as JSON")


_ENCODER = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_as_dict
)


def parse_object(text: bytes | bytearray) -> dict[str, Any] | None:
    """Parses a JSON object. Anything else gives `None`."""
    try:
        value = json.loads(text.decode())
    except ValueError:
        return None
    return value if isinstance(value, dict) else None


def decode(text: bytes | bytearray) -> dict[str, Any]:
    """Parses a JSON object. Anything else gives an empty dictionary."""
    return parse_object(text) or {}


def decode_all(texts: Sequence[bytes | bytearray]) -> list[dict[str, Any]]:
    """Like `decode` for each text, but with one run of the parser if all are valid."""
    values: list[Any] = decode(b'{"all":[%b]}' % b",".join(texts)).get("all", [])
    if len(values) == len(texts) and set(map(type, values)) == {dict}:
        return values
    return [decode(text) for text in texts]
