"""The stored format of a log. `sample.json` has pairs in hexadecimal, and is never renewed."""

import json
from pathlib import Path

import pytest

import pytikv
from pytikv.client.txn.state.appends import WINDOW_MS
from pytikv.keys import pack, unpack
from pytikv.model.patterns import Log
from pytikv.model.upkeep.footprint import places_of

SAMPLE = {
    bytes.fromhex(key): bytes.fromhex(value)
    for key, value in json.loads(Path(__file__).with_name("sample.json").read_text(encoding="utf-8")).items()
}
EVENTS = Log("events", prefix=b"shop/")
HEAD = b"shop/" + pack(("~log", "events"))


def test_the_sample_opens(db: pytikv.TransactionClient) -> None:
    db.run(lambda txn: txn.batch_put(SAMPLE))
    EVENTS.append(db, b"new")
    large = [b"large 1", b"large 2", b"large 3"]
    expected = [b"numbered", *large, b"in its window", b"", b"by a pointer", b"missed its window", b"new"]
    assert EVENTS.read(db, after=1) == list(enumerate(expected, 2))
    with pytest.raises(pytikv.InvalidArgument, match="trimmed before 2"):
        EVENTS.read(db)
    assert list(db.snapshot().scan_prefix(HEAD + pack((b"queue",)))) == []


def test_new_keys_have_the_documented_form(db: pytikv.TransactionClient) -> None:
    def stored() -> dict[tuple[object, ...], bytes]:
        return {unpack(key.removeprefix(HEAD)): value for key, value in db.snapshot().scan_prefix(HEAD)}

    with db.begin() as txn:
        EVENTS.append(txn, b"entry")
    # A commit on a slow machine also writes a pointer.
    [(kind, cluster_id, stamp, writer, index)] = [parts for parts in stored() if b"late" not in parts]
    assert (kind, cluster_id, writer, index) == (b"queue", db.cluster_id, txn.start_ts, 0)
    assert stamp == 0 or txn.start_ts <= stamp < txn.commit_ts

    EVENTS.last(db)
    assert stored().keys() == {(b"entry", 1), (b"head",)}
    last, cluster_id, restored_ts, floor, numbered_ts, next_entry, until = unpack(stored()[b"head",])
    assert (last, cluster_id, restored_ts, next_entry, until) == (1, db.cluster_id, 0, b"", 0)
    assert numbered_ts - floor == WINDOW_MS << 18 == 3000 << 18


def test_no_key_looks_like_that_of_a_table() -> None:
    assert [place for key in SAMPLE for place in places_of(key)] == []
