"""Empties a store between tests."""

from __future__ import annotations

import pytikv

__all__ = ["wipe"]

_LAST_KEY = b"\xff" * 64  # with API v1, transactional ranges need an end


def wipe(url: str, api_version: str) -> None:
    """Delete all data, raw and transactional. `api_version` is "1", "1ttl" or "2"."""
    number = 2 if api_version == "2" else 1
    # A store in v1ttl mode does not support transactions.
    if api_version != "1ttl":
        with pytikv.TransactionClient.connect(url, api_version=number) as db:
            db.delete_range(b"", _LAST_KEY)
    with pytikv.RawClient.connect(url, api_version=number) as client:
        client.delete_range(b"", b"")
