"""Encodes the rows of a feed. A write has many rows that differ only in their keys and values.

Joining their bytes takes a fraction of the time that a protobuf object for each row would. An encoded row is one
element of `Event.Entries`, so the rows of an event are simply concatenated.
"""

from __future__ import annotations

import functools
from typing import Final

from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.server.mvcc.varints import varint

_SHORT: Final = 1024
_SIZES: Final = [varint(size) for size in range(_SHORT)]


@functools.lru_cache(maxsize=64)
def row_head(
    kind: cdcpb.Event.LogType,
    op: cdcpb.Event.Row.OpType | None = None,
    start_ts: int = 0,
    commit_ts: int = 0,
    txn_source: int = 0,
) -> bytes:
    """Encode the fields that the rows of a transaction share."""
    row = cdcpb.Event.Row(type=kind, op_type=op, start_ts=start_ts, commit_ts=commit_ts, txn_source=txn_source)
    return row.SerializeToString()


def encode_row(head: bytes, key: bytes, value: bytes | None = None, old_value: bytes | None = None) -> bytes:
    """Encode a row. `head` is a result of `row_head`."""
    # The tags are those of the fields key (5), value (6) and old_value (7), and of `Entries.entries` (1).
    size = len(key)
    parts = [head, b"\x2a", _SIZES[size] if size < _SHORT else varint(size), key]
    if value:
        size = len(value)
        parts += b"\x32", _SIZES[size] if size < _SHORT else varint(size), value
    if old_value:
        size = len(old_value)
        parts += b"\x3a", _SIZES[size] if size < _SHORT else varint(size), old_value
    row = b"".join(parts)
    size = len(row)
    return b"".join((b"\x0a", _SIZES[size] if size < _SHORT else varint(size), row))


INITIALIZED: Final = encode_row(row_head(cdcpb.Event.INITIALIZED), b"")
"""The row that ends a scan."""
