"""A serializable transaction commits only if writers have maintained the indexes that it has read."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.errors import TransactionAborted
from pytikv.model import Index, Table, columns
from tests.model.binding.stores import dataclass

Booking = dataclass("Booking", id=int, room=int, guest=int)
Note = dataclass("Note", id=int)
TAKEN = Index("room", name="taken", where=columns(Booking).room > 0)

READS = {
    "exists": lambda query, txn: query.exists(txn),
    "count": lambda query, txn: query.count(txn),
    "all": lambda query, txn: query.all(txn),
    "iter": lambda query, txn: list(query.iter(txn)),
}


@pytest.fixture
def bookings(db):
    table = Table("booking", Booking, key="id", index=[TAKEN, "guest"])
    table.put(db, Booking(id=1, room=1, guest=1))
    return table


def elsewhere(function, *args):
    """Call a function outside the open transaction of this thread."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(function, *args).result()


def book_without_the_index(db):
    table = Table("booking", Booking, key="id", index=["guest"])
    table.drop_index(db, "taken")
    table.put(db, Booking(id=2, room=7, guest=2))


@pytest.mark.parametrize(("read", "pessimistic", "writes_a_note"), list(itertools.product(READS, *[[False, True]] * 2)))
def test_a_commit_fails_if_an_index_that_was_read_is_out_of_use(db, bookings, read, pessimistic, writes_a_note):
    notes = Table("note", Note, key="id")
    table, record = (notes, Note(id=3)) if writes_a_note else (bookings, Booking(id=3, room=7, guest=3))
    with db.begin(isolation="serializable", pessimistic=pessimistic) as txn:
        assert not READS[read](bookings.select(room=7).using("taken"), txn)
        elsewhere(book_without_the_index, db)
        table.put(txn, record)
        with pytest.raises(TransactionAborted, match="index 'taken' of table 'booking' was taken out of use"):
            txn.commit()
    assert table.get(db, 3) is None


@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_commit_does_not_depend_on_other_indexes(db, bookings, pessimistic):
    notes = Table("note", Note, key="id")
    with db.begin(isolation="serializable", pessimistic=pessimistic) as txn:
        assert not bookings.select(guest=3).exists(txn)
        elsewhere(book_without_the_index, db)
        notes.put(txn, Note(id=3))
    assert notes.exists(db, 3)


def test_a_transaction_that_only_reads_does_not_depend_on_its_index(db, bookings):
    with db.begin(isolation="serializable") as txn:
        assert bookings.select(room=1).using("taken").exists(txn)
        elsewhere(book_without_the_index, db)
