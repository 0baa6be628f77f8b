"""The quick ways in which a feed decodes records and encodes rows give the results of the general ways."""

import contextlib
import dataclasses

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.codec import memcomparable
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, DELETE, PUT
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.feed import rows
from pytikv.server.feed.rows import encode_row, row_head
from pytikv.server.mvcc.keys import data_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import Lock, LockType, Write, WriteType, decode_lock
from pytikv.types import EVERYTHING

NOW = 1 << 58
KEYS = st.sampled_from([b"", b"a", b"a\0", b"b", b"12345678"]).map(memcomparable.encode)
SIZED = st.sampled_from([0, 1, 127, 128, 1023, 1024, 20_000]).map(bytes)
SHORT = st.sampled_from([None, b"", b"v", b"other"])
TRICKY = st.lists(st.sampled_from(b"\x00\x01v\xf7\xfe\xff"), max_size=20).map(bytes)
LOCKS = st.builds(
    Lock,
    st.sampled_from([LockType.PUT, LockType.DELETE]),
    st.sampled_from([b"v\x01", b"primary"]),
    st.just(1 << 58),
    short_value=st.none() | TRICKY,
    for_update_ts=st.sampled_from([0, 118]),
)


@given(TRICKY, st.integers(0, 30), st.integers(0, 2), TRICKY)
def test_only_encoded_keys_are_decoded(key, at, removed, inserted):
    encoded = memcomparable.encode(key)
    assert rows.plain_key(encoded) == key
    changed = encoded[:at] + inserted[:2] + encoded[at + removed :]
    for data in (changed, inserted):
        assert [rows.plain_key(data)] == (memcomparable.decode_all([data]) or [None])


@pytest.mark.long
@given(st.lists(LOCKS, max_size=12))
def test_earlier_locks_do_not_change_a_result(locks):
    decoder = rows._LockDecoder()
    for data in map(Lock.encode, locks):
        lock, value = decoder.decode(data)
        assert dataclasses.replace(lock, short_value=value) == decode_lock(data)


def test_the_locks_of_a_prewrite_are_decoded_once():
    decoder = rows._LockDecoder()
    locks = [Lock(LockType.PUT, b"a", 1 << 58, 3000, value, txn_size=2) for value in (b"one", b"another")]
    (first, _), (second, value) = (decoder.decode(lock.encode()) for lock in locks)
    assert second is first
    assert value == b"another"


def decoded(encoded):
    return list(cdcpb.Event.Entries.FromString(b"".join(filter(None, encoded))).entries)


@pytest.mark.long
@given(SIZED, st.none() | SIZED, st.none() | SIZED)
def test_rows_are_encoded_as_protobuf_does(key, value, old):
    head = {"type": cdcpb.Event.COMMITTED, "op_type": 1, "start_ts": NOW, "commit_ts": NOW + 1, "txn_source": 3}
    row = encode_row(row_head(*head.values()), key, value, old)
    assert decoded([row, row]) == [cdcpb.Event.Row(**head, key=key, value=value, old_value=old)] * 2


@pytest.mark.long
@given(
    st.lists(st.tuples(KEYS, st.integers(1, 4), st.sampled_from(WriteType), SHORT), max_size=8),
    st.lists(st.tuples(KEYS, st.integers(0, 5)), max_size=8),
)
def test_shared_seeks_find_the_old_values_of_single_reads(records, reads):
    with contextlib.closing(MemoryEngine()) as engine:
        for key, ts, kind, value in records:
            engine.put(CF_WRITE, data_key(key, NOW + ts), Write(kind, NOW + ts - 1, value).encode())
            engine.put(CF_DEFAULT, data_key(key, NOW + ts - 1), b"long")
        context = rows._Context([], lambda: MvccReader(engine, engine.seeker(CF_WRITE)))
        for key, ts in reads + sorted(reads):
            assert context.old_value(key, NOW + ts) == MvccReader(engine).get(key, NOW + ts)


@pytest.mark.long
@given(st.dictionaries(KEYS, st.tuples(st.sampled_from([None, 0, 1]), st.integers(0, 1), st.integers(2, 3), SHORT)))
def test_earlier_records_of_a_write_do_not_change_a_row(commits):
    def rows_of(writes):
        feed = rows.RangeRows(EVERYTHING, filter_loop=False)
        return decoded(row for write in [locks, *writes] for row in feed.of_write(write, lambda: MvccReader(engine)))

    locks, writes = [], []
    for key, (lock_ts, start_ts, commit_ts, value) in commits.items():
        if lock_ts is not None:
            locks.append((PUT, CF_LOCK, key, Lock(LockType.PUT, b"a", NOW + lock_ts, 1, value).encode()))
        record = Write(WriteType.DELETE if value is None else WriteType.PUT, NOW + start_ts, value).encode()
        writes.append([(PUT, CF_WRITE, data_key(key, NOW + commit_ts), record), (DELETE, CF_LOCK, key, b"")])
    with contextlib.closing(MemoryEngine()) as engine:
        assert rows_of([[modify for write in writes for modify in write]]) == rows_of(writes)
