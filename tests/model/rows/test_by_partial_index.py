"""`by` uses a partial index only if no full one can answer."""

import dataclasses

from pytikv.model import Index, Table, columns


@dataclasses.dataclass
class Seat:
    id: int
    code: str
    is_sold: bool


SOLD = Index("code", where=columns(Seat).is_sold == True, name="sold")  # noqa: E712 (it builds a condition)


def test_the_order_of_the_declaration_does_not_matter(remote_driver):
    db, do, seat = remote_driver.db, remote_driver.do, Seat(1, "a", False)
    for name, unique in {"first": [SOLD, "code"], "last": ["code", SOLD]}.items():
        seats = Table(name, Seat, key="id", unique=unique)
        do(seats.put(db, seat))
        txn = remote_driver.begin(pessimistic=True)
        found = do(seats.by_for_update(txn, code="a"))
        do(txn.rollback())
        assert do(seats.by(db, code="a")) == found == seat


def test_a_partial_index_serves_until_the_full_one_is_built(db):
    Table("seat", Seat, key="id", unique=[SOLD]).put_many(db, [Seat(1, "a", True), Seat(2, "b", False)])
    seats = Table("seat", Seat, key="id", unique=[SOLD, "code"])
    assert seats.by(db, code="a").id == 1
    seats.build_index(db, "code")
    assert seats.by(db, code="b").id == 2
