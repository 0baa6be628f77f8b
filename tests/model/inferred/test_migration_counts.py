"""A migration counts each row that it changes, once."""

from dataclasses import make_dataclass

from pytikv.model import Table, apply


def test_rows_that_lose_a_removed_field_count(new_place):
    old = Table("counted", make_dataclass("Row", [("id", int), ("note", str, "")]), key="id")
    with new_place().connect() as db:
        apply(db, [old])
        old.put_many(db, [old.cls(1, "a"), old.cls(2, "b")])
        new = Table("counted", make_dataclass("Row", [("id", int)]), key="id")
        apply(db, [new])
        new.put(db, new.cls(3))
        assert [new.migrate(db).changed for _ in range(2)] == [2, 0]
