"""The library's own jobs and patterns pass its checks, and so does a write that asks for its own transaction."""

from dataclasses import dataclass

import pytest

from pytikv import IncompleteWrite
from pytikv.model import RowError, SchemaError, Sequence, Table, UniqueViolation
from pytikv.model.patterns import Counter, Lease
from tests.support.places import place
from tests.support.unstored_tables import put_unstored

__all__ = ["place"]


@dataclass
class Part:
    id: int
    code: str = ""
    limit: int = 0

    @property
    def size(self):
        return self.limit


parts = Table("own_part", Part, key="id", index=["limit"], unique=["code"])


@pytest.mark.parametrize("strict", [True, False])
def test_a_range_over_a_property_needs_its_return_type(db, strict):
    sized = Table("own_sized", Part, key="id", index=["size"])
    put_unstored(db, sized, Part(1))
    with pytest.raises(RowError, match="without a return type"):
        sized.select(sized.c.size > 1).all(db.with_options(strict=strict))


def test_a_class_with_an_unbuilt_unique_index_cannot_write(db):
    Table("own_late", Part, key="id").put_many(db, [Part(1, "a"), Part(2, "b")])
    late = Table("own_late", Part, key="id", unique=["code"])
    for write in (lambda: late.put(db, Part(3, "a")), lambda: late.update(db, 2, code="a")):
        with pytest.raises(SchemaError, match=r"first run table.build_index\(db, 'code'\)"):
            write()
    with pytest.raises(IncompleteWrite, match="build_index"), db.batch() as writer:
        writer.put(late, Part(3, "a"))
    assert late.select().all(db) == [Part(1, "a"), Part(2, "b")]

    late.build_index(db, "code")
    with pytest.raises(UniqueViolation):
        late.put(db, Part(3, "a"))


def test_a_write_beside_a_transaction_can_be_asked_for(db, new_place):
    with new_place().connect() as other_store, db.begin():
        db.run(parts.put, Part(1))
        parts.put(other_store, Part(1))
    parts.put(db, Part(2, "b"))
    assert parts.select().count(db) == 2


def test_patterns_and_jobs_work(place):
    with place.connect() as db:
        lease, counter, sequence = Lease("job", ttl_s=600), Counter("hits"), Sequence("numbers")
        assert lease.acquire(db)
        with db.begin() as txn:
            lease.guard(txn)
            lease.renew(db)
            counter.add(txn, 2)
            # The same counter could choose the key that the transaction has written.
            db.run(Counter("visits").add)
            parts.put_many(txn, [Part(sequence.next(db), str(number)) for number in range(5)])
        lease.release(db)
        assert (counter.value(db), Counter("visits").value(db)) == (2, 1)

        assert parts.select().backfill(db, lambda part: {"limit": 7}).changed == 5
        assert parts.select(code="0").update(db, limit=8) == 1
        assert parts.select(code="1").delete_in_steps(db).changed == 1
        parts.build_index(db, "limit")
        assert not parts.check(db, repair=True).problems
        parts.truncate(db)
        assert parts.select().count(db) == 0

        db.run(lambda txn: txn.put(b"z", b"v"))
        db.delete_range(b"z", b"zz")
        assert db.snapshot().get(b"z") is None
