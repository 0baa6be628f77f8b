"""Asks the stores whether a range still has the pairs that it had at a timestamp, without reading their values.

A scan with RCCheckTS fails at any later version or lock. That leaves the keys that have vanished without a trace, by a
range delete or a deletion that garbage collection has removed, so the keys are counted too. Garbage collection keeps
the newest value of a key, so unlike other reads, this one may use a timestamp below the safe point.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from pytikv.client.pieces import after_piece
from pytikv.client.requests.call import RegionStale
from pytikv.client.txn.backend.interface import RequestContext, TxnBackend
from pytikv.codec.columns import Columns
from pytikv.errors import UnsupportedByServer
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

_CONTEXT: Final = RequestContext(isolation=kvrpcpb.RCCheckTS, priority="low", not_fill_cache=True)


class Seen(NamedTuple):
    """The result of an earlier scan: the user key `ranges` held a total of `pairs` pairs at `ts`."""

    ranges: Sequence[tuple[bytes, bytes]]
    ts: int
    pairs: int


async def is_unchanged(backend: TxnBackend, seen: Seen) -> bool:
    """Return True if the ranges of `seen` are certainly unchanged.

    False does not prove a change. It is also returned if a key is locked, or if TiKV is too old.
    """
    left = seen.pairs
    for start, end in seen.ranges:
        try:
            found = await _count(backend, backend.codec.encode_range(start, end), seen.ts, left)
        except UnsupportedByServer:
            return False
        if found is None:
            return False
        left -= found
    return left == 0


async def _count(backend: TxnBackend, span: tuple[bytes, bytes] | None, ts: int, most: int) -> int | None:
    """Count the keys of a range. Return None if there are more than `most`, or if the store reports an error."""
    count, call = 0, backend.call()
    while span is not None:
        piece = await backend.first_piece(*span, call)
        request = kvrpcpb.ScanRequest(
            start_key=piece.start_key, end_key=piece.end_key, limit=most - count + 1, version=ts, key_only=True
        )
        try:
            answer = await backend.scan(piece.region, request, call, _CONTEXT)
        except RegionStale:
            continue
        if isinstance(answer, Columns):
            count += len(answer.keys)
        elif answer.HasField("error") or any(pair.HasField("error") for pair in answer.pairs):
            return None
        else:
            count += len(answer.pairs)
        if count > most:
            return None
        span = after_piece(span, piece, False)
    return count
