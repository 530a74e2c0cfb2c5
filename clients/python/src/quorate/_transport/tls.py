"""TLS settings that follow the files in a directory.

Each process makes its own contexts. A server may patch `ssl` after it has forked, as gunicorn does
for gevent, and a context from before the patch no longer works then.
"""

import logging
import os
import ssl
from functools import cache
from pathlib import Path

from .settings import Endpoint

_log = logging.getLogger("quorate")


class Certificates:
    """A directory with `ca.crt`, and optionally `tls.crt` and `tls.key`."""

    def __init__(self, directory: Path) -> None:
        self._files = [directory.absolute() / name for name in ("ca.crt", "tls.crt", "tls.key")]
        self._versions = self._stat()
        self._pid = os.getpid()
        try:
            self._context = self._load()
        except OSError as error:
            raise ValueError(f"cannot load the certificates in {directory}: {error}") from error

    def context(self) -> ssl.SSLContext:
        """The context for the current files: a new object once they have changed."""
        versions = self._stat()
        if versions != self._versions or os.getpid() != self._pid:
            self._versions = versions
            self._pid = os.getpid()
            try:
                self._context = self._load()
            except OSError as error:
                # The files of a rotation are not replaced at the same instant.
                _log.warning("keeping the previous certificates: %s", error)
        return self._context

    def _stat(self) -> list[tuple[int, int, int] | None]:
        return [_version(file) for file in self._files]

    def _load(self) -> ssl.SSLContext:
        authority, certificate, key = self._files
        # This class of context verifies the certificate and the host name.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(authority)
        if certificate.exists() or key.exists():
            context.load_cert_chain(certificate, key)
        return context


def _version(file: Path) -> tuple[int, int, int] | None:
    try:
        status = file.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


def context_for(endpoint: Endpoint, certificates: Certificates | None) -> ssl.SSLContext | None:
    """The context for a connection. Without `certificates`, it trusts what the system does."""
    if endpoint.scheme == "http":
        return None
    return certificates.context() if certificates else _default_context(os.getpid())


@cache
def _default_context(pid: int) -> ssl.SSLContext:
    return ssl.create_default_context()


def is_refused_certificate(error: Exception) -> bool:
    """Whether the node ended the handshake. In TLS 1.3, a client learns that when it reads."""
    alert = (getattr(error, "reason", None) or "").partition("_ALERT_")[2]
    return "CERTIFICATE" in alert or alert in ("UNKNOWN_CA", "DECRYPT_ERROR")
