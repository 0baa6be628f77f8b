"""With API v1, transactions work across regions that were split at raw keys."""

import random

import pytest

import pytikv
from pytikv.backup import backup, restore
from pytikv.client.txn.admin import locks
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.codec.memcomparable import encode, round_up
from pytikv.server.regions import without_timestamp
from pytikv.testing.wiping import wipe
from tests.support.places import leave_locks
from tests.support.waiting import until

__all__ = ["leave_locks"]

# The lengths lie around the groups of eight bytes that the encoding has.
STEMS = [b"a", b"b\0", b"cache/0", b"cache/0\0", b"cache/00", b"d" * 7 + b"\xff", b"e" * 15, b"e" * 16]
TAILS = [b"", b"", b"\0", b"\0\0", b"\1", b"0", b"\xfe", b"\xff", b"\xff\xff"]


def draw_key(rng: random.Random) -> bytes:
    return rng.choice(STEMS) + rng.choice(TAILS)


def draw_border(rng: random.Random, key: bytes) -> bytes:
    """Return a border close to `key`, as a store would keep it."""
    encoded = encode(key)
    cut = rng.randrange(1, len(encoded))
    near_miss = encoded[:cut] + bytes([(encoded[cut] + rng.choice([-1, 1])) % 256])
    kinds = [
        key + b"%05d" % rng.randrange(3),
        encoded[:cut],
        encoded[:-1],
        near_miss,
        near_miss + encoded[cut + 1 :],
        # No key lies between `key` and this border, if the last group of `key` has seven bytes.
        encode(key + b"\0")[:-1],
        encoded,
    ]
    return without_timestamp(rng.choice(kinds))


def split_at_raw_keys(place, borders: set[bytes]) -> None:
    def is_known() -> bool:
        with place.connect_raw() as fresh:
            return {part.start_key for part in fresh.region_ranges()} >= borders

    with place.connect_raw() as kv:
        kv.batch_put({b"cache/%05d" % number: b"raw" for number in range(4)})
        kv.split(borders)
    until(is_known, 120)


def between(model: dict[bytes, bytes], start: bytes | None, end: bytes | None) -> list[tuple[bytes, bytes]]:
    return sorted(pair for pair in model.items() if (start or b"") <= pair[0] and (end is None or pair[0] < end))


def test_a_border_is_rounded_to_the_first_key_at_or_above_it():
    rng = random.Random(0)
    keys = sorted({stem + tail for stem in STEMS for tail in TAILS})
    for _ in range(500):
        border = draw_border(rng, draw_key(rng))
        first = round_up(border)
        nearby = [first, first[:-1], first[:-1] + b"\0", first.rstrip(b"\0")]
        assert all((encode(key) >= border) == (key >= first) for key in keys + nearby), border


@pytest.mark.parametrize("seed", range(6))
def test_transactions_agree_with_a_dict(new_place, leave_locks, tmp_path, monkeypatch, seed):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    monkeypatch.setattr(locks, "PAGE", 1)
    rng, place = random.Random(seed), new_place("served v1", unsplit=True)
    model = {draw_key(rng): b"first" for _ in range(40)}
    # One key lies right before a border, and one region has no transactional key.
    model[b"cache/0"] = b"first"
    borders = {b"\0", encode(b"cache/0\0")[:-1], b"cache/00001", b"cache/00002", b"\xff\xff"}

    def draw_range() -> tuple[bytes | None, bytes | None]:
        start, end = sorted(rng.choice([draw_key(rng), round_up(rng.choice(sorted(borders))) or b"a"]) for _ in "ab")
        return rng.choice([start, start, None]), rng.choice([end, end, None])

    def write(txn: pytikv.Transaction, start: bytes | None, end: bytes | None, pairs: dict[bytes, bytes]) -> None:
        assert sorted(txn.scan(start, end, reverse=len(pairs) % 2 == 0)) == between(model, start, end)
        txn.batch_put(pairs)

    with place.connect() as db:
        db.run(lambda txn: txn.batch_put(model))
        for turn in range(3):
            # The client learns of these splits only from its requests.
            borders |= {draw_border(rng, rng.choice(sorted(model))) for _ in range(5)}
            split_at_raw_keys(place, borders)
            for _ in range(12):
                (start, end), limit, size = draw_range(), rng.choice([None, None, 1, 3]), rng.choice([1, 2, 256])
                expected = between(model, start, end)
                assert list(db.snapshot().scan(start, end, limit=limit, batch_size=size)) == expected[:limit]
                found = db.snapshot().scan(start, end, limit=limit, batch_size=size, reverse=True)
                assert list(found) == expected[::-1][:limit]
            assert list(db.snapshot().scan(reverse=True)) == between(model, None, None)[::-1]
            assert db.snapshot().batch_get([*model, b"z"]) == model

            for options in {}, {"pessimistic": True}, {"async_commit": False, "one_pc": False}:
                pairs = {draw_key(rng): b"%d" % turn for _ in range(rng.randrange(1, 6))}
                db.run(write, *draw_range(), pairs, **options)
                model |= pairs

            # The serializable check finds a change in any region.
            changed = rng.choice(sorted(model))
            with pytest.raises(pytikv.ReadConflict), db.begin() as txn:  # noqa: PT012
                list(txn.scan(b"a", b"f", reverse=turn == 1))
                db.run(lambda other, key=changed: other.delete(key))
                txn.put(b"z", b"")
            del model[changed]

            locked = sorted({b"cache/0", *rng.sample(sorted(model), 4)})
            start_ts = leave_locks(db, locked)
            assert [lock.key for lock in db.list_locks() if lock.start_ts == start_ts] == locked
            db.resolve_locks()
            assert db.list_locks() == []

            start = draw_key(rng)
            end = start + b"\xff"
            db.delete_range(start, end)
            for key, _ in between(model, start, end):
                del model[key]
            assert dict(db.snapshot().scan()) == model

        assert db.gc(life_time=0).blocker == ""
        backup(db, tmp_path / "all", kind="txn")
        db.delete_range(None, None)
        assert list(db.snapshot().scan()) == []
        restore(tmp_path / "all", db)
        assert dict(db.snapshot().scan()) == model
        db.run(lambda txn: txn.put(b"cache/0", b"last"))

    wipe(place.url, "1")
    with place.connect() as db:
        assert list(db.snapshot().scan()) == []
