"""While a table has older rows, an index is used only if it is proven that no upgrade changes its entries."""

from __future__ import annotations

import dataclasses

import pytest

import pytikv
from pytikv.errors import DeadlineExceeded, TikvError
from pytikv.model import Index, RowError, SchemaError, Table, Upgrade, apply
from pytikv.model.bulk import load
from pytikv.model.inferred.catalog import upgrade_proofs
from pytikv.model.storage.tuples import encode, prefix_range
from tests.support.waivers import plan, waived


@dataclasses.dataclass
class Shop:
    id: int
    city: str
    tags: list[str] = dataclasses.field(default_factory=list)
    rank: int = 0


class Renaming:
    """An upgrade that changes the city of very few rows, and counts its calls."""

    calls = 0

    def __call__(self, row):
        self.calls += 1
        return row | {"rank": 1, "city": row["city"].replace("Christiania", "Oslo")}


OLD = Table("shop", Shop, key="id", index=["city"])
RARE = Shop(7, "Christiania")


def upgraded(function, index=("city",)):
    return Table("shop", Shop, key="id", index=index, version=1, upgrade={0: function})


@pytest.fixture
def db(new_place, monkeypatch):
    monkeypatch.setattr(upgrade_proofs, "_PAGE", 25)
    with pytikv.TransactionClient.connect(new_place().url) as client:
        client.run(OLD.put_many, [Shop(key, "Rome") for key in range(30)])
        yield client


def notes(db):
    return len(list(db.snapshot().scan(*prefix_range(encode(("shop", 3))))))


@waived
@pytest.mark.long(on_tikv=True)
def test_a_single_changed_row_among_a_thousand_is_found(db, monkeypatch):
    monkeypatch.setattr(upgrade_proofs, "_PAGE", 256)
    db.run(OLD.put_many, [*(Shop(key, "Rome") for key in range(30, 1100)), Shop(1100, "Christiania")])
    with pytest.raises(SchemaError, match="an upgrade changes its values"):
        upgraded(Renaming()).select(city="Oslo").count(db.snapshot())


@waived
@pytest.mark.own_server("on a cluster, each query tries all rows until a lease has passed")
def test_each_row_is_tried_once(db):
    function = Renaming()
    new = upgraded(function)
    for key in range(5):
        assert new.select(city="Oslo").count(db.snapshot()) == key
        db.run(OLD.put, Shop(key, "Oslo"))
    assert function.calls <= 2 * 30 + 5


WAYS = {
    "put": lambda db: db.run(OLD.put, RARE),
    "pessimistic put": lambda db: db.run(OLD.put, RARE, pessimistic=True),
    "insert": lambda db: db.run(OLD.insert, Shop(900, "Christiania")),
    "update": lambda db: db.run(lambda txn: OLD.update(txn, 7, city="Christiania")),
    "load": lambda db: load(db, OLD, [Shop(900, "Christiania")]),
    "release without the index": lambda db: db.run(Table("shop", Shop, key="id").put, RARE),
}


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_a_row_that_an_old_release_writes_later_is_found(db, way):
    new = upgraded(Renaming())
    for _ in range(3):
        assert new.select(city="Oslo").count(db.snapshot()) == 0
        db.run(OLD.put, Shop(7, "Bergen"))
    way(db)
    with pytest.raises(SchemaError, match="an upgrade changes its values"):
        new.select(city="Oslo").count(db.snapshot())
    assert [step.action for step in apply(db, [new])] == ["describe", "migrate"]
    assert new.select(city="Oslo").count(db.snapshot()) == 1
    assert notes(db) == 0
    db.run(OLD.put, Shop(8, "Christiania"))  # a rollback
    with pytest.raises(SchemaError, match="an upgrade changes its values"):
        new.select(city="Oslo").count(db.snapshot())


@waived
def test_an_older_snapshot_has_its_own_proof(db):
    new = upgraded(Renaming())
    db.run(OLD.put, RARE)
    before = db.snapshot(db.current_timestamp())
    db.run(new.update, 7)
    for _ in range(2):
        assert new.select(city="Oslo").count(db.snapshot()) == 1
    with pytest.raises(SchemaError):
        new.select(city="Oslo").count(before)


@waived
def test_an_old_transaction_that_left_no_note_is_rolled_back(db):
    txn = db.begin()
    OLD.put(txn, RARE)
    assert upgraded(Renaming()).select(city="Oslo").count(db.snapshot()) == 0
    with pytest.raises(pytikv.errors.TransactionAborted):
        txn.commit()


@waived
def test_a_plan_writes_nothing_and_lists_the_migration_until_it_has_run(db):
    new = upgraded(Renaming())
    before = list(db.snapshot().scan(b"", None))
    assert [step.action for step in plan(db, [new])] == ["unsafe", "describe", "migrate"]
    assert list(db.snapshot().scan(b"", None)) == before
    db.run(new.put_many, [Shop(key, "Rome") for key in range(30)])
    assert [step.action for step in apply(db, [new])] == ["describe", "migrate"]
    assert plan(db, [new]) == []


@waived
def test_declared_changes_spare_other_indexes_the_proof(db):
    function = Renaming()
    new = upgraded(Upgrade(function, changes=["rank"]))
    assert new.select(city="Rome").count(db.snapshot()) == 30
    db.run(OLD.put, Shop(1, "Oslo"))
    assert (function.calls, notes(db)) == (0, 0)
    assert new.select(city="Oslo").first(db.snapshot()) == Shop(1, "Oslo", rank=1)


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize(
    "index", [Index("rank"), Index("city", covering=["rank"]), Index("city", where=lambda shop: shop.rank == 0)]
)
def test_declared_changes_do_not_spare_an_index_that_may_read_them(db, index):
    index.name = "other"
    Table("shop", Shop, key="id", index=[index]).build_index(db, "other")
    new = upgraded(Upgrade(Renaming(), changes=["rank"]), [index])
    with pytest.raises(SchemaError, match="an upgrade changes its values"):
        new.select().using("other").count(db.snapshot())


@waived
@pytest.mark.parametrize(
    ("function", "field"),
    [
        (Renaming(), "city"),
        (lambda row: row["tags"].append("x") or row, "tags"),
        (lambda row: {name: row[name] for name in ("id", "city")}, "tags"),
    ],
)
def test_an_upgrade_may_change_only_what_it_declares(db, function, field):
    db.run(OLD.put, RARE)
    with pytest.raises(RowError, match=rf"upgrade\[0\] changed '{field}'.*the row with the key 7"):
        upgraded(Upgrade(function, changes=["rank"])).get(db.snapshot(), 7)


@pytest.mark.long(on_tikv=True)
def test_a_plan_reads_only_its_sample_and_finds_duplicates_that_an_upgrade_makes(db):
    function = Renaming()
    assert [step.action for step in plan(db, [upgraded(function)], sample=10)] == ["unsafe", "describe", "migrate"]
    assert function.calls <= 2 * 10 + 15  # twice for each row, and more often for the first
    unique = [Index("rank", unique=True)]
    db.run(OLD.put_many, [Shop(key, "Rome", rank=key) for key in range(30)])
    apply(db, [Table("shop", Shop, key="id", index=unique)])
    assert ("unsafe", "rank") in [(step.action, step.name) for step in plan(db, [upgraded(function, unique)])]


@waived
@pytest.mark.parametrize(("error", "calls"), [(DeadlineExceeded, 30), (TikvError, 25 + 30)])
def test_a_proof_continues_after_a_deadline_and_begins_again_after_another_error(db, monkeypatch, error, calls):
    function, snapshot, read_batch = Renaming(), db.snapshot(), upgrade_proofs.read_batch
    new = upgraded(function)

    async def fail_after_first_page(reader, spans, after, limit):
        if after is not None:
            raise error("planted")
        return await read_batch(reader, spans, after, limit)

    with monkeypatch.context() as patch:
        patch.setattr(upgrade_proofs, "read_batch", fail_after_first_page)
        with pytest.raises(error):
            new.select(city="Oslo").count(snapshot)
    assert (new.select(city="Oslo").count(snapshot), function.calls) == (0, calls)
