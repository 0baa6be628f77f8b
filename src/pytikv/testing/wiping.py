"""Empties a store between tests."""

from __future__ import annotations

import contextlib

import pytikv
from pytikv.client.handover import connect_for_admin
from pytikv.client.txn.admin.ranges import delete_everything
from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of


def wipe(url: str, api_version: str) -> None:
    """Delete all data, raw and transactional, and all locks. `api_version` is "1", "1ttl" or "2"."""
    number = 2 if api_version == "2" else 1
    # A store in v1ttl mode does not support transactions.
    if api_version != "1ttl":
        # Nor does a store with API v1 that was split at a raw key. If it has such data, the raw delete below says so.
        with (
            connect_for_admin(pytikv.TransactionClient, url, api_version=number) as db,
            contextlib.suppress(pytikv.ConfigError),
        ):
            _wipe_transactions(db)
    with connect_for_admin(pytikv.RawClient, url, api_version=number) as client:
        client.delete_range(b"", b"")


def _wipe_transactions(db: pytikv.TransactionClient) -> None:
    rt, backend = runtime_of(db), backend_of(core_of(db))
    rt.run(delete_everything(backend))
    # Pessimistic locks survive a range delete. Resolving them may write rollback records.
    if db.resolve_locks().items:
        rt.run(delete_everything(backend))
