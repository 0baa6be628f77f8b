"""Keys and arguments of named objects (counters, sequences, leases)."""

from __future__ import annotations

from pytikv.client.txn.blocking import Snapshot
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.errors import WrongType
from pytikv.model.storage.tuples import encode


def name_key(kind: str, name: str, prefix: bytes) -> bytes:
    """Return the first bytes of a named object's keys. Raises WrongType for an invalid name or prefix."""
    if not isinstance(name, str) or not name:
        raise WrongType(f"the name of a {kind} must be a non-empty str, not {name!r}")
    if not isinstance(prefix, bytes):
        raise WrongType(f"prefix must be bytes, not {type(prefix).__name__}")
    return prefix + encode((f"~{kind}", name))


def refuse_snapshot(operation: str, txn: object) -> None:
    """Raise WrongType if an operation that needs a commit was given a snapshot."""
    if isinstance(txn, (Snapshot, AsyncSnapshot)):
        raise WrongType(f"a snapshot is read-only, and {operation} needs a transaction: use db.begin() or db.run")
