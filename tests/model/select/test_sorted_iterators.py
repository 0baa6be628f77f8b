"""An iterator holds a bounded number of rows, also if its cheapest path must sort them."""

import dataclasses
import random
import weakref

import pytest

from pytikv import ReadConflict
from pytikv.model import Desc, Table

alive = weakref.WeakValueDictionary()


@dataclasses.dataclass
class Mail:
    box: int
    id: int
    sent: int
    body: str = "x" * 200

    def __post_init__(self):
        alive[id(self)] = self


@pytest.fixture(params=[("id", ["box", "sent"]), (("box", "id"), ["sent"])], ids=["by an index", "by the key"])
def mails(request, db, new_prefix, monkeypatch, short_races):
    """A table in which the 60 mails of box 1 lie between many others in the order of `sent`."""
    for module in ("index_scan", "plan_race"):
        monkeypatch.setattr(f"pytikv.model.queries.running.{module}.MAX_HELD", 1000)
    for module in ("index_scan", "sorting"):
        monkeypatch.setattr(f"pytikv.model.queries.running.{module}.MAX_FETCHED", 4)
    monkeypatch.setattr("pytikv.model.queries.running.sorting._HELD_BYTES", 3000)
    key, index = request.param
    table = Table("mail", Mail, key=key, index=index, prefix=new_prefix())
    times = random.Random(1).sample(range(360), 360)
    table.put_many(db, [Mail(int(150 <= sent < 210), id, sent) for id, sent in enumerate(times)])
    return table


def test_a_sorting_path_does_not_keep_all_rows(db, mails):
    others = len(alive)
    seen = [(mail.sent, len(alive)) for mail in mails.select(box=1).order_by("sent").allow_scan().iter(db)]
    assert [sent for sent, _ in seen] == list(range(150, 210))
    assert max(held for _, held in seen) - others < 30


def test_fields_and_a_limit_apply_to_rows_that_are_read_again(db, mails):
    query = mails.select(box=1).order_by(Desc("sent")).allow_scan().limit(40).only("id")
    assert list(query.iter(db)) == query.all(db)


def test_rows_that_are_read_again_show_no_later_write(db, mails):
    query = mails.select(box=1).order_by("sent").allow_scan()
    expected = query.all(db)
    txn = db.begin(isolation="serializable")
    rows = query.iter(txn)
    first = next(rows)
    mails.put_many(txn, [dataclasses.replace(mail, body="own") for mail in expected[:30]])
    mails.put_many(db, [dataclasses.replace(mail, sent=0) for mail in expected[30:]])
    assert [first, *rows] == expected
    with pytest.raises(ReadConflict):
        txn.commit()
