"""The ranges of turns agree with the sets of their keys."""

from __future__ import annotations

import itertools
import random

from pytikv.client.txn.retries.turns.needs import Turn
from pytikv.client.txn.retries.turns.store_locks import TURN_PREFIX, lock_key

BYTES = b"\x00\x01\x02\xfe\xff"
KEYS = sorted(bytes(key) for length in range(5) for key in itertools.product(BYTES, repeat=length))
# The keys include each border's neighbours: those that are one byte longer, and those with the next byte in any place.
BORDERS = [key for key in KEYS if len(key) < 4 and 2 not in key]


def random_ranges(count):
    rng = random.Random(1)
    for _ in range(count):
        at = rng.randrange(len(BORDERS))
        # Most ranges are narrow, because only these have a prefix.
        end = at + rng.choice([1, 2, 3, 5, 6, 21, rng.randint(1, len(BORDERS))])
        yield Turn(BORDERS[at], BORDERS[end] if end < len(BORDERS) else b"")


def keys_of(turn):
    return [key for key in KEYS if turn.start <= key and (key < turn.end or turn.end == b"")]


def test_the_prefix_is_the_longest_one_of_all_keys():
    for turn in random_ranges(400):
        shared = itertools.takewhile(lambda column: len(set(column)) == 1, zip(*keys_of(turn), strict=False))
        assert turn.prefix() == bytes(column[0] for column in shared), turn
    assert Turn(b"row").prefix() == b"row"


def test_a_range_knows_its_keys_and_the_ranges_that_share_one():
    ranges = {turn: keys_of(turn) for turn in random_ranges(60)}
    for turn, keys in ranges.items():
        assert turn.keys_in(KEYS) == list(filter(turn.has, KEYS)) == keys
        for other, others in ranges.items():
            assert turn.overlaps(other) == (not set(keys).isdisjoint(others)), (turn, other)


def test_ranges_that_differ_only_in_their_borders_have_one_lock():
    same = [
        Turn(b"seat/", b"seat0"),
        Turn(b"seat/", b"seat/\xff"),
        Turn(b"seat/", b"seat/7"),
        Turn(b"seat/1", b"seat0"),
    ]
    [key] = set(map(lock_key, same))
    assert key.startswith(TURN_PREFIX)
    assert lock_key(Turn(b"seat0", b"seat1")) != key
    assert len(lock_key(Turn(b"k" * 5000))) == len(key)


def test_windows_have_one_lock_only_if_they_are_nearly_the_same():
    starts_by_key = {}
    for start in range(1000, 4000, 10):
        window = Turn(b"day/" + start.to_bytes(2), b"day/" + (start + 600).to_bytes(2))
        starts_by_key.setdefault(lock_key(window), []).append(start)
    spans = [starts[-1] - starts[0] for starts in starts_by_key.values()]
    assert all(600 / 8 <= span <= 600 / 4 for span in spans[1:-1])
    assert len(spans) > 2
