"""No write stores a raw key above `max_key_size`, and every read and delete handles the long keys that exist."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pytikv
from pytikv.client.raw.long_keys import plan_range_deletion

LIMIT = 8192
KINDS = pytest.mark.parametrize("kind", ["embedded v1", "embedded v2", "served v1", "served v2"])
MODES = pytest.mark.parametrize("atomic", [True, False])


WRITES = [
    lambda kv, key: kv.put(key, b"1"),
    lambda kv, key: kv.batch_put({key: b"1"}),
    lambda kv, key: kv.batch_put([(key, b"1", None)]),
    lambda kv, key: kv.compare_and_swap(key, None, b"1"),
    lambda kv, key: kv.add(key, b"1"),
    lambda kv, key: kv.increment(key),
]


def longest(kind):
    return LIMIT - 4 if kind.endswith("v2") else LIMIT


def store_long(kv, keys):
    kv.with_options(max_key_size=2 * LIMIT, atomic=True).batch_put(dict.fromkeys(keys, b"1"))


@KINDS
@MODES
def test_each_write_takes_the_longest_key_and_sends_no_longer_one(new_place, kind, atomic):
    sent = []

    async def note(rpc, proceed):
        sent.append(rpc.name)
        return await proceed(rpc)

    place = new_place(kind)
    with place.connect_raw(atomic=atomic, interceptors=[note] if place.has_regions else []) as kv:
        for number, write in enumerate(WRITES):
            key = (b"%d" % number).ljust(longest(kind), b"k")
            write(kv, key)
            assert kv.get(key) == b"1"
            sent.clear()
            with pytest.raises(pytikv.InvalidArgument, match=rf"{len(key) + 1} bytes.*max_key_size") as caught:
                write(kv, key + b"k")
            assert (caught.value.outcome, sent) == (pytikv.Outcome.NOT_APPLIED, [])
        assert len(list(kv.scan())) == len(WRITES)


@KINDS
def test_the_limit_is_the_one_that_the_store_checks_in_plain_writes(new_place, kind):
    with new_place(kind).connect_raw(atomic=False, max_key_size=2 * LIMIT) as kv:
        kv.put(b"k" * longest(kind), b"")
        with pytest.raises(pytikv.InvalidArgument, match="max key size exceeded"):
            kv.put(b"k" * (longest(kind) + 1), b"")


def test_a_batch_with_a_long_key_writes_nothing(new_place):
    with new_place().connect_raw() as kv:
        with pytest.raises(pytikv.InvalidArgument, match="max_key_size"):
            kv.batch_put({b"a": b"", b"k" * 9000: b"", b"z": b""})
        assert list(kv.scan()) == []


@pytest.mark.parametrize("size", [100, 2 * LIMIT])
def test_the_option_moves_the_limit(new_place, size):
    with new_place("embedded v1").connect_raw() as client:
        kv = client.with_options(max_key_size=size)
        for number, write in enumerate(WRITES):
            key = (b"%d" % number).ljust(size, b"k")
            write(kv, key)
            with pytest.raises(pytikv.InvalidArgument, match=f"limit of {size} bytes"):
                write(kv, key + b"k")
        assert len(list(client.scan())) == len(WRITES)


@KINDS
@MODES
def test_a_long_key_that_exists_is_read_and_deleted(new_place, kind, atomic):
    key = b"k" * (longest(kind) + 1)
    with new_place(kind).connect_raw(atomic=atomic) as kv:

        def in_a_writer():
            with kv.batch() as writer:
                writer.delete(key)

        deletes = [
            lambda: kv.delete(key),
            lambda: kv.batch_delete([b"a", key]),
            lambda: kv.delete_prefix(key),
            lambda: kv.delete_range(None, None),
            in_a_writer,
        ]
        for delete in deletes:
            store_long(kv, [key])
            assert (kv.get(key), kv.exists(key), kv.batch_get([key])) == (b"1", True, {key: b"1"})
            assert list(kv.scan_prefix(key)) == list(kv.scan(reverse=True)) == [(key, b"1")]
            delete()
            assert list(kv.scan()) == []


@pytest.mark.long
@pytest.mark.parametrize("kind", ["embedded v1", "served v1", "served v2"])
def test_a_range_deletion_removes_exactly_its_keys_also_beside_long_region_borders(new_place, kind):
    stems = [byte * (longest(kind) - 1) for byte in (b"k", b"\xff")]
    tails = [b"", b"a", b"aa", b"ab", b"b", b"\xff", b"\xff\x00", b"\xff\xff"]
    keys = sorted([b"a", b"m", *(stem + tail for stem in stems for tail in tails)])
    rng = random.Random(0)
    with new_place(kind).connect_raw(atomic=False) as kv:
        kv.split([stems[0] + b"ab"])
        for _ in range(25):
            store_long(kv, keys)
            start, end = rng.choice([b"", *keys]), rng.choice([b"", b"", b"", *keys])
            start, end = sorted([start, end]) if end else (start, None)
            kv.delete_range(start, end)
            left = [keys.index(key) for key, _ in kv.scan(keys_only=True)]
            assert left == [number for number, key in enumerate(keys) if key < start or (end and key >= end)]


KEYS = st.lists(st.sampled_from([0, 1, 254, 255]), max_size=4).map(bytes)


@given(KEYS, KEYS, st.lists(KEYS, min_size=20))
def test_the_parts_of_a_deletion_cover_its_range_once_and_the_sent_bounds_are_short(start, end, keys):
    if end and start >= end:
        return
    whole, edges = plan_range_deletion(start, end, 2)
    assert whole is None or (whole[0] < whole[1] and max(map(len, whole)) <= 2)
    parts = edges if whole is None else [whole, *edges]
    for key in [start, end, *keys]:
        covering = [low for low, high in parts if low <= key and (not high or key < high)]
        assert len(covering) == (start <= key and (not end or key < end))


def test_a_batch_writer_reports_a_long_key_and_writes_the_other_pairs(new_place):
    key = b"k" * (LIMIT + 1)
    with new_place("embedded v1").connect_raw() as kv:
        # The error comes at the end of the batch's block, so that block must be inside `raises`.
        with pytest.raises(pytikv.IncompleteWrite, match="max_key_size") as caught, kv.batch() as writer:  # noqa: PT012
            for one in (b"a", key, b"z"):
                writer.put(one, b"1")
        assert list(caught.value.result.errors) == [key]
        assert [one for one, _ in kv.scan()] == [b"a", b"z"]
