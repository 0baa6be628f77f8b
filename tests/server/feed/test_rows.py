"""The quick ways in which a feed decodes keys and locks give the results of the general decoders."""

import dataclasses

from hypothesis import given
from hypothesis import strategies as st

from pytikv.codec import memcomparable
from pytikv.server.feed import rows
from pytikv.server.mvcc.records import Lock, LockType, decode_lock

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
