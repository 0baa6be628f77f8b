"""Which transactions an embedded store commits without the protocol (`EmbeddedTxn.commit_directly`). No I/O."""

from __future__ import annotations

from typing import Final

from pytikv.client.txn.buffer import DELETED, MUST_NOT_EXIST, WriteBuffer
from pytikv.client.txn.options import TxnOptions
from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.storage.actions.model import Mutation
from pytikv.server.storage.limits import MAX_KEY_BYTES

_KEY_BYTES: Final = 64
"""More than a record has beside the key and the value."""
_LARGE_BYTES: Final = 1 << 20
"""The protocol checks the limits of larger values."""
_DIRECT_BYTES: Final = 64 << 20
"""The largest change of the engine, which exists twice in memory while it is written."""
_FRESH_S: Final = 3600.0
"""The protocol checks the age of older transactions."""
_OPS: Final = {0: kvrpcpb.Op.Put, MUST_NOT_EXIST: kvrpcpb.Op.Insert, DELETED: kvrpcpb.Op.Del}
"""The operations of simple entries, by their flags."""


def may_be_direct(writes: WriteBuffer, options: TxnOptions, age_s: float) -> bool:
    """Return whether the options, size and age of a transaction allow a direct commit."""
    return (
        options.one_pc
        and options.commit_ts_check is None
        and options.commit_wait_until is None
        and not options.txn_source
        and 0 < len(writes) * _KEY_BYTES + writes.byte_count <= _DIRECT_BYTES
        and age_s < _FRESH_S
    )


def simple_mutations(writes: WriteBuffer, prefix: bytes) -> list[Mutation]:
    """Return the mutations of a transaction that only writes, otherwise none."""
    encode, mutations = memcomparable.encode, []
    for key, value, flags in writes.items():
        op, encoded = _OPS.get(flags), encode(prefix + key)
        if op is None or len(encoded) > MAX_KEY_BYTES or len(value) > _LARGE_BYTES:
            return []
        mutations.append(Mutation(op, encoded, None if flags & DELETED else value))
    return mutations
