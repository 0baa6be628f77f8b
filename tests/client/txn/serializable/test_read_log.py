"""The read log checks every range that counts, whichever pages it has folded and whichever reads turn out void."""

import itertools
import random

import pytest

from pytikv.client.txn.serializable import read_log
from pytikv.client.txn.serializable.read_log import ReadLog, Unused
from pytikv.client.txn.serializable.read_ranges import ReadRange, ScanKind, existence

KEYS = [bytes([number]) for number in range(1, 14)]
WHOLE = ScanKind(keys_only=False, hides_records=False)


def checked_keys(log):
    _, read_ranges = log.used()
    return {key for one in read_ranges for key in KEYS if one.start <= key < one.end and key not in one.own}


@pytest.mark.parametrize("kept_bytes", [0, 1000, read_log.KEPT_BYTES])
@pytest.mark.parametrize("seed", range(20))
def test_a_range_that_counts_is_checked_whatever_becomes_of_other_reads(monkeypatch, kept_bytes, seed):
    monkeypatch.setattr(read_log, "KEPT_BYTES", kept_bytes)
    luck, log = random.Random(seed), ReadLog(1)
    void, written = {1, 2, 3}, set()
    readers = [log.direct, *(log.new_query(Unused, lambda at=at: at in void) for at in (1, 2, 3))]
    read = [set() for _ in readers]
    ever_counted = {0}
    for _ in range(8):
        at = luck.randrange(len(readers))
        low, high = sorted(luck.sample(range(len(KEYS)), 2))
        keys = KEYS[low:high]
        own = sorted(written.intersection(keys))
        readers[at].note_page(WHOLE, (KEYS[low], KEYS[high]), [(key, b"v") for key in keys], own, reverse=False)
        read[at].update(set(keys) - written)
        written.update(luck.sample(KEYS, luck.randrange(2)))
        void.symmetric_difference_update({luck.choice([1, 2])})
        counting = {0, 1, 2, 3} - void
        ever_counted |= counting

        assert checked_keys(log) >= {key for at in counting for key in read[at]}
        assert checked_keys(log) <= {key for at in ever_counted for key in read[at]}


@pytest.mark.parametrize("part", [None, bytes.lower])
def test_a_key_that_a_query_read_twice_is_checked_although_one_read_was_unused(part):
    found = {b"once": b"v", b"twice": b"v"}
    reads = ReadLog(1).new_query(lambda: Unused(keys=found), lambda: False)
    reads.note_keys([b"twice"], {b"twice": b"v"}, part)
    reads.note_keys(list(found), found, part)
    keys, _, _ = reads.used()
    assert list(keys) == [b"twice"]


@pytest.mark.parametrize("part", [None, existence])
def test_several_writes_change_a_range_if_one_of_them_does(part):
    read_range = ReadRange(ScanKind(False, False, part), b"a", b"z", [(b"b", b"old"), (b"d", b"old")], 2, frozenset())
    for values in itertools.product([..., None, b"old", b"new"], repeat=3):
        writes = {key: value for key, value in zip([b"b", b"c", b"d"], values, strict=True) if value is not ...}
        expected = any(read_range.is_changed_by(key, value) for key, value in writes.items())
        assert read_range.is_changed_by_any(writes) == expected
