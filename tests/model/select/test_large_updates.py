"""An update of many rows stops at `max_txn_bytes` before it has built them all."""

import dataclasses
import tracemalloc

import pytest

from pytikv import TransactionTooLarge
from pytikv.model import Index, Table


@dataclasses.dataclass
class Page:
    id: int
    text: str
    tags: list[int]


UPDATES = {
    "query": lambda pages, txn, changes: pages.select().allow_scan().update(txn, **changes),
    "update_many": lambda pages, txn, changes: pages.update_many(txn, dict.fromkeys(range(200), changes)),
}


@pytest.fixture
def pages(new_prefix):
    return Table("page", Page, key="id", index=[Index("tags", each="tags")], prefix=new_prefix())


@pytest.mark.parametrize("changes", [{"text": "x" * 40_000}, {"tags": list(range(100))}], ids=["values", "entries"])
@pytest.mark.parametrize("call", UPDATES)
def test_memory_follows_the_limit_and_not_the_rows(db, pages, call, changes):
    pages.put_many(db, [Page(id, "", []) for id in range(200)])
    UPDATES[call](pages, db, {"text": "old"})
    with db.begin(max_txn_bytes=80_000) as txn:
        tracemalloc.start()
        try:
            with pytest.raises(TransactionTooLarge, match="max_txn_bytes=80000"):
                UPDATES[call](pages, txn, changes)
            assert tracemalloc.get_traced_memory()[1] < 2_000_000
        finally:
            tracemalloc.stop()
    assert pages.get(db, 0) == Page(0, "old", [])


def test_entries_that_stay_do_not_count(db, pages):
    pages.put_many(db, [Page(id, "", list(range(50))) for id in range(5)])
    with db.begin(max_txn_bytes=2000) as txn:
        assert UPDATES["query"](pages, txn, {"text": "new"}) == 5
