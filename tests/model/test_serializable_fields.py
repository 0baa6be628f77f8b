"""A serializable commit compares the fields that were read, and whole rows wherever other fields can matter."""

import asyncio
import dataclasses
import datetime
import itertools
import random

import pydantic
import pytest

import pytikv
from pytikv.client.connections.rpcs import KV_PREWRITE
from pytikv.client.txn.backend.key_batches import for_each_batch
from pytikv.client.txn.serializable import read_log
from pytikv.model import Ref, ReferenceViolation, Table
from pytikv.model.batch import multi_get
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.model.read_conflicts import conflict_of
from tests.support.direct_writes import write_pairs
from tests.support.rivals import as_rival
from tests.support.table_parts import row_key_of, row_pairs_of, row_value_of
from tests.support.unstored_tables import put_unstored

LATER = datetime.datetime(2200, 1, 1, tzinfo=datetime.UTC)
IDS = range(4)
CHOICES = {"city": [0, 1], "tax": [0, 1], "sales": [0, 1], "notes": ["a" * 200, "b" * 200], "rate": [0.0, -0.0]}


@dataclasses.dataclass
class Shop:
    id: int
    city: int = 0
    tax: int = 0
    sales: int = 0
    notes: str = ""
    rate: float = 0.0
    until: datetime.datetime | None = LATER


class ShopModel(pydantic.BaseModel):
    id: int
    city: int = 0
    tax: int = 0
    sales: int = 0
    notes: str = ""
    rate: float = 0.0


KINDS = {
    "plain": {},
    "msgpack": {"codec": "msgpack"},
    "compressed": {"compress": True},
    "groups": {"groups": {"money": ["tax", "sales"], "text": ["notes"]}},
    "expiry": {"expires": "until"},
    "shards": {"shards": 2},
    "text keys": {"keys": "text"},
    "renamed": {"renamed": {"duty": "tax"}},
    "versioned": {"version": 1},
    "pydantic": {"cls": ShopModel},
}


def shops_of(kind):
    options = {"cls": Shop, **KINDS[kind]}
    cls = options.pop("cls")
    return Table("shop", cls, key="id", index=["city"], **options), cls


def draw_read(rng, shops, *, may_scan):
    """Return a read whose result shows all that it depends on."""
    id, fields = rng.choice(IDS), rng.sample(list(CHOICES), rng.randint(1, 2))
    ids, c = rng.sample(IDS, 2), shops.c
    reads = [
        lambda txn: shops.get(txn, id, fields=fields),
        lambda txn: shops.get_many(txn, ids, fields=fields),
        lambda txn: multi_get(txn, {shops: ids}, fields={shops: fields})[shops],
        lambda txn: shops.exists(txn, id),
        lambda txn: shops.get(txn, id),
        shops.select(id=id).exists,
        shops.select(id=id).all,
        shops.select(c.id.in_(ids)).only("id", *fields).all,
        shops.select(city=1).only("id", *fields).all,
    ]
    if may_scan:
        reads += [
            shops.select(c.id >= id).only("id", *fields).all,
            shops.select().order_by("id").only("id", *fields).limit(2).all,
        ]
    return rng.choice(reads)


def change(rng, db, shops, cls):
    id, field = rng.choice(IDS), rng.choice(list(CHOICES))
    if rng.random() < 0.1:
        shops.delete(db, id)
    elif shops.update(db, id, **{field: rng.choice(CHOICES[field])}) is None:
        shops.put(db, cls(id=id, **{name: rng.choice(values) for name, values in CHOICES.items()}))


def race(db, kind, *, may_scan):
    """Let generated reads and changes meet, and assert that exactly the reads that would differ fail their commit."""
    (shops, cls), rng, outcomes = shops_of(kind), random.Random(kind), set()
    shops.put_many(db, [cls(id=id, notes="a" * 200) for id in IDS])
    for number in range(60):
        reads = [draw_read(rng, shops, may_scan=may_scan) for _ in range(rng.randint(1, 3))]
        txn = db.begin(rng.random() < 0.5, isolation="serializable", cache=rng.random() < 0.5)
        # Only `repr` tells 0.0 from -0.0.
        before = repr([read(txn) for read in reads])
        for _ in range(rng.randint(1, 3)):
            change(rng, db, shops, cls)
        if txn.is_pessimistic:
            shops.get_many_for_update(txn, rng.sample(IDS, rng.randint(0, 4)))
        after = repr([read(db) for read in reads])
        conflict = conflict_of(txn)
        assert (conflict is not None) == (before != after), (number, before, after, conflict)
        assert conflict is None or (conflict.table == "shop" and (conflict.key or conflict.key_range))
        outcomes.add(conflict is None)
    assert outcomes == {False, True}


@pytest.mark.parametrize("kind", KINDS)
def test_a_commit_fails_exactly_if_a_read_would_differ(db, kind):
    # Text keys have no order.
    race(db, kind, may_scan=kind != "text keys")


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("kind", "kept_bytes"), [("plain", 700), ("groups", 0)])
def test_values_that_the_log_cannot_keep_are_compared_by_fields_too(db, monkeypatch, kind, kept_bytes):
    monkeypatch.setattr(read_log, "KEPT_BYTES", kept_bytes)
    race(db, kind, may_scan=False)


def conflicts(db, read, change):
    txn = db.begin(isolation="serializable")
    read(txn)
    change()
    return conflict_of(txn) is not None


@pytest.mark.parametrize("kept_bytes", [0, read_log.KEPT_BYTES])
def test_a_row_that_is_read_twice_counts_with_the_fields_of_both_reads(db, monkeypatch, kept_bytes):
    monkeypatch.setattr(read_log, "KEPT_BYTES", kept_bytes)
    shops, _ = shops_of("plain")
    shops.put(db, Shop(1, notes="a" * 200))
    reads = [
        (lambda txn: shops.exists(txn, 1), ()),
        (lambda txn: shops.get(txn, 1, fields=["tax"]), ("tax",)),
        (shops.select(id=1).values("sales").all, ("sales",)),
        (lambda txn: shops.get(txn, 1), ("tax", "sales")),
        (shops.select(id=1).all, ("tax", "sales")),
    ]
    cases = itertools.product(itertools.permutations(reads, 2), ["tax", "sales"])
    for number, (((first, fields), (second, more)), field) in enumerate(cases, 1):
        txn = db.begin(isolation="serializable")
        first(txn)
        second(txn)
        shops.update(db, 1, **{field: number})
        assert (conflict_of(txn) is not None) == (field in fields + more), number


def test_a_page_that_has_become_a_digest_is_compared_whole(db, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", 0)
    shops, _ = shops_of("plain")
    shops.put_many(db, map(Shop, range(40)))
    read = shops.select().values("tax").iter
    assert not conflicts(db, lambda txn: list(read(txn)), lambda: None)
    assert conflicts(db, lambda txn: list(read(txn)), lambda: shops.update(db, 1, tax=1))


QUERIES = {
    "filter": lambda shops: shops.select(shops.c.tax < 5).allow_scan().values("id").all,
    "filter behind an index": lambda shops: shops.select(shops.c.tax < 5, city=0).count,
    "sort": lambda shops: shops.select().order_by("tax").allow_sort(max_rows=9).values("id").all,
    "count_by": lambda shops: lambda txn: shops.select().allow_scan().count_by(txn, "tax"),
    "subquery": lambda shops: shops.select(shops.c.city.in_(shops.select(id=1).values("tax"))).count,
}


@pytest.mark.parametrize("query", QUERIES)
def test_a_query_has_read_the_fields_that_it_judges_rows_by(db, query):
    shops, _ = shops_of("plain")
    shops.put_many(db, [Shop(1), Shop(2)])
    read = QUERIES[query](shops)
    assert not conflicts(db, read, lambda: shops.update(db, 1, sales=9))
    assert conflicts(db, read, lambda: shops.update(db, 1, tax=9))


@dataclasses.dataclass
class Capped:
    id: int
    tax: int = 0
    sales: int = 0

    def __post_init__(self):
        self.tax = max(self.tax, self.sales)


class Validated(pydantic.BaseModel):
    id: int
    sales: int = 0
    tax: int = 0

    @pydantic.field_validator("tax")
    @classmethod
    def cap(cls, tax, info):
        return max(tax, info.data["sales"])


@dataclasses.dataclass
class Bare:
    id: int
    tax: int = 0
    sales: int = 0

    @property
    def is_busy(self) -> bool:
        return self.sales > 0


def store_sales(db, table):
    """Change `sales` of row 1 as another program would, without the code of the class."""
    key = row_key_of(table, 1)
    db.run(lambda txn: txn.put(key, txn.get(key).replace(b'"sales":0', b'"sales":9')))


@pytest.mark.parametrize("cls", [Capped, Validated])
@pytest.mark.parametrize("by_query", [False, True])
def test_code_of_the_class_reads_the_whole_row(db, cls, by_query):
    shops = Table("shop", cls, key="id")
    shops.put(db, cls(id=1))
    read = shops.select().only("tax").first if by_query else lambda txn: shops.get(txn, 1, fields=["tax"])
    assert conflicts(db, read, lambda: store_sales(db, shops))
    assert read(db) == {"tax": 9}
    assert not conflicts(db, lambda txn: shops.exists(txn, 1), lambda: shops.update(db, 1, tax=10))


@pytest.mark.parametrize("by_function", [False, True])
def test_a_property_and_a_function_read_the_whole_row(db, by_function):
    shops = Table("shop", Bare, key="id")
    shops.put(db, Bare(1))
    query = shops.select().where(lambda shop: shop.sales > 0) if by_function else shops.select(is_busy=True)
    assert conflicts(db, query.allow_scan().values("tax").all, lambda: shops.update(db, 1, sales=9))


@pytest.mark.parametrize("groups", [None, {"money": ["tax", "sales"]}])
def test_an_upgrade_reads_the_whole_row(db, groups):
    old = Table("shop", Bare, key="id", groups=groups)
    put_unstored(db, old, Bare(1))
    upgrade = {0: lambda row: row | {"tax": row["sales"]}}
    shops = Table("shop", Bare, key="id", groups=groups, version=1, upgrade=upgrade)
    assert conflicts(
        db, lambda txn: shops.get(txn, 1, fields=["tax"]), lambda: write_pairs(db, row_pairs_of(old, Bare(1, sales=9)))
    )
    assert shops.get(db, 1, fields=["tax"]) == {"tax": 9}


def test_a_row_that_needs_an_upgrade_again_has_changed(db):
    old = Table("shop", Bare, key="id")
    shops = Table("shop", Bare, key="id", version=1, upgrade={0: lambda row: row | {"tax": 9}})
    put_unstored(db, shops, Bare(1))
    value, key = row_value_of(old, Bare(1)), row_key_of(shops, 1)
    assert conflicts(db, lambda txn: shops.get(txn, 1, fields=["tax"]), lambda: db.run(lambda txn: txn.put(key, value)))


def test_a_row_that_is_damaged_meanwhile_has_changed(db):
    shops, _ = shops_of("plain")
    key = row_key_of(shops, 1)
    for value in (b"", b"\x01\x00{", b"\x81\x00?"):
        db.run(lambda txn: txn.delete(key))
        shops.put(db, Shop(1))
        damage = lambda: db.run(lambda txn: txn.put(key, value))  # noqa: B023, E731 (it is called at once)
        assert conflicts(db, lambda txn: shops.get(txn, 1, fields=["tax"]), damage)


@pytest.mark.parametrize("kind", ["expiry", "groups"])
def test_the_expiry_is_always_read(db, kind):
    shops = Table("shop", Shop, key="id", **{"expires": "until", **KINDS[kind]})
    past = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)
    reads = [
        lambda txn: shops.exists(txn, 1),
        lambda txn: shops.get(txn, 1, fields=["tax"]),
        shops.select(id=1).exists,
        shops.select().values("tax").all,
    ]
    for read in reads:
        shops.put(db, Shop(1))
        assert conflicts(db, read, lambda: shops.update(db, 1, until=past))
        assert conflicts(db, read, lambda: shops.put(db, Shop(1)))


def test_fields_of_a_protobuf_message(db):
    locks = Table("lock", kvrpcpb.TxnInfo, key="txn")
    locks.put(db, kvrpcpb.TxnInfo(txn=1, status=1))
    assert not conflicts(db, lambda txn: locks.get(txn, 1, fields=["txn"]), lambda: locks.update(db, 1, status=2))
    assert conflicts(db, lambda txn: locks.get(txn, 1, fields=["status"]), lambda: locks.update(db, 1, status=0))


@pytest.mark.parametrize(("field", "is_conflict"), [("sales", False), ("tax", True)])
def test_a_pessimistic_write_keeps_a_newer_field_that_was_not_read(db, field, is_conflict):
    shops, _ = shops_of("plain")
    shops.put(db, Shop(1))
    txn = db.begin(pessimistic=True, isolation="serializable")
    tax = shops.get(txn, 1, fields=["tax"])["tax"]
    shops.update(db, 1, **{field: 5})
    shops.update(txn, 1, tax=tax + 1)
    assert (conflict_of(txn) is not None) == is_conflict
    assert shops.get(db, 1) == (Shop(1, tax=5) if is_conflict else Shop(1, tax=1, sales=5))


@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_reference_reads_only_that_its_parent_exists(db, pessimistic):
    shops, _ = shops_of("plain")
    branches = Table("branch", Shop, key="id", index=["city"], refs={"city": Ref(shops)})
    shops.put(db, Shop(0))
    txn = db.begin(pessimistic, isolation="serializable")
    with pytest.raises(ReferenceViolation):
        branches.insert_many(txn, [Shop(1), Shop(2, city=7)])
    branches.insert(txn, Shop(1))
    shops.update(db, 0, sales=1)
    assert conflict_of(txn) is None


def test_tasks_of_an_observed_transaction_read_fields(new_place):
    shops, _ = shops_of("plain")

    async def main():
        async with await pytikv.AsyncTransactionClient.connect(new_place("served v2").url) as db:
            await shops.put(db, Shop(1))
            with pytikv.profile() as profile:
                async with db.begin(isolation="serializable") as txn:
                    await asyncio.gather(shops.get(txn, 1, fields=["tax"]), shops.exists(txn, 1), txn.get(b"k"))
                    with as_rival():
                        await shops.update(db, 1, sales=1)
                    await shops.put(txn, Shop(2))
            assert "txn_batch_get" in str(profile)
            return await shops.get_many(db, [1, 2])

    assert asyncio.run(main()) == [Shop(1, sales=1), Shop(2)]


# --- rows that another transaction is committing ----------------------------------------------------------------------


def prewrite(db, shops, id, shop):
    """Leave the lock of a running commit that readers cannot push. None deletes the row."""
    backend, start_ts = db._core._backend, db.current_timestamp()
    key = backend.codec.encode_key(row_key_of(shops, id))
    mutation = kvrpcpb.Mutation(op=kvrpcpb.Del, key=key)
    if shop is not None:
        mutation = kvrpcpb.Mutation(op=kvrpcpb.Put, key=key, value=row_value_of(shops, shop))
    request = kvrpcpb.PrewriteRequest(mutations=[mutation], primary_lock=key, start_version=start_ts, lock_ttl=60_000)

    async def send(region, _, call):
        assert not (await backend.send(KV_PREWRITE, region, request, call)).errors

    db._rt.run(for_each_batch(backend, [key], backend.call(), send))


@pytest.mark.parametrize("by_scan", [False, True])
@pytest.mark.parametrize(
    ("stored", "locked", "is_conflict"),
    [
        (None, {1: Shop(1, sales=1, notes="long" * 100)}, False),
        (Shop(1, sales=1), {1: Shop(1, sales=2), 2: Shop(2, sales=2)}, False),
        (None, {1: Shop(1, tax=1)}, True),
        (None, {1: None}, True),
        (None, {3: Shop(3)}, True),
        (None, {1: Shop(1, sales=1), 2: Shop(2, tax=1)}, True),
        (Shop(1, tax=1), {1: Shop(1)}, True),
    ],
    ids=["other field", "two writers", "read field", "delete", "insert", "one of two", "only if it commits"],
)
def test_the_check_passes_a_lock_only_if_both_of_its_outcomes_keep_the_read(
    new_place, by_scan, stored, locked, is_conflict
):
    shops = Table("shop", Shop, key="id")
    with new_place("served v2").connect() as db:
        shops.put_many(db, [Shop(1), Shop(2)])
        txn = db.begin(isolation="serializable")
        if by_scan:
            shops.select().values("tax").all(txn)
        else:
            shops.get_many(txn, [1, 2, 3], fields=["tax"])
        if stored is not None:
            shops.put(db, stored)
        for id, shop in locked.items():
            prewrite(db, shops, id, shop)
        assert (conflict_of(txn) is not None) == is_conflict
