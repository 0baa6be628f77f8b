"""Which transactions an embedded store commits without the protocol (`EmbeddedTxn.commit_directly`). No I/O."""

import dataclasses
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.serializable.decisions import ReadBatch
from pytikv.client.txn.state.buffer import DELETED, MUST_NOT_EXIST, WriteBuffer
from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.storage.actions.plain import SimpleMutations
from pytikv.server.storage.limits import MAX_KEY_BYTES

_KEY_BYTES: Final = 64
"""More than a record has beside the key and the value."""
_LARGE_BYTES: Final = 1 << 20
"""The protocol checks the limits of larger values."""
_DIRECT_BYTES: Final = 64 << 20
"""The largest change of the engine, which exists twice in memory while it is written."""
_FRESH_S: Final = 3600.0
"""The protocol checks the age of older transactions."""
_DIRECT_BATCHES: Final = 16
_DIRECT_READS: Final = 1 << 17
"""Writers of the same keys wait while the reads are validated, so the protocol validates larger read sets."""
_RANGE_READS: Final = 16
"""Starting a scan costs about as much as reading so many keys."""
_OPS: Final = {0: kvrpcpb.Op.Put, MUST_NOT_EXIST: kvrpcpb.Op.Insert, DELETED: kvrpcpb.Op.Del}
"""The operations of simple entries, by their flags."""

_OF_READS: Final = ("isolation", "start_ts", "replica_read", "not_fill_cache", "cache")
_OF_THE_BUFFER: Final = ("max_entry_bytes", "max_txn_bytes", "assertions")
"""The buffer enforces its limits. An entry with an assertion is not simple."""
_OF_THE_PROTOCOL: Final = (
    *("async_commit", "async_commit_keys", "async_commit_bytes", "async_commit_window_ms", "causal", "lock_ttl_ms"),
    *("commit_wait_timeout_ms", "flush_keys", "flush_bytes", "presplit_keys"),
)
"""These tune steps that a direct commit does not have."""
_OF_SERVERS: Final = ("priority", "disk_full", "task_id", "request_source", "resource_group_tag")
SERVED_OPTIONS: Final = frozenset((*_OF_READS, *_OF_THE_BUFFER, *_OF_THE_PROTOCOL, *_OF_SERVERS))
"""The options that may have any value in a direct commit. All others, also future ones, must have their defaults."""
_other_options: Final = attrgetter(
    *(option.name for option in dataclasses.fields(TxnOptions) if option.init and option.name not in SERVED_OPTIONS)
)
_DEFAULTS: Final = _other_options(TxnOptions())


def may_be_direct(writes: WriteBuffer, options: TxnOptions, age_s: float) -> bool:
    """Return whether the options, size and age of a transaction allow a direct commit."""
    return (
        _other_options(options) == _DEFAULTS
        and 0 < len(writes) * _KEY_BYTES + writes.byte_count <= _DIRECT_BYTES
        and age_s < _FRESH_S
    )


def read_count(read_batches: Sequence[ReadBatch]) -> int | None:
    """Return the number of keys that the validation of a read set reads, or None if it is too large."""
    if len(read_batches) > _DIRECT_BATCHES:
        return None
    count = sum([len(keys) + sum([_RANGE_READS + one.length for one in ranges]) for keys, ranges in read_batches])
    return count if count <= _DIRECT_READS else None


def range_lock_checks(keys: Iterable[bytes], writes: WriteBuffer, prefix: bytes) -> list[bytes]:
    """Return the encoded range lock keys to check, so that a commit yields to a retry that holds one of them."""
    return [memcomparable.encode(prefix + key) for key in keys if key not in writes]


def simple_mutations(writes: WriteBuffer, prefix: bytes) -> SimpleMutations | None:
    """Return the mutations of a transaction that only writes, otherwise None."""
    ops: list[kvrpcpb.Op] = []
    values: list[bytes | None] = []
    for _, value, flags in writes.items():
        if flags not in _OPS or len(value) > _LARGE_BYTES:
            return None
        ops.append(_OPS[flags])
        values.append(None if flags == DELETED else value)
    keys = memcomparable.encode_all(prefix, writes.sorted_keys())
    if not keys or max(map(len, keys)) > MAX_KEY_BYTES:
        return None
    return SimpleMutations(ops, keys, values)
