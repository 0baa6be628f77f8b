"""SHA-256 for the few uses of a table that need it. `hashlib` loads OpenSSL, so the first digest imports it."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any


def sha256(data: bytes) -> bytes:
    """Return the digest of `data`."""
    digest: bytes = _hasher()(data).digest()
    return digest


@functools.cache
def _hasher() -> Callable[[bytes], Any]:
    import hashlib

    return hashlib.sha256
