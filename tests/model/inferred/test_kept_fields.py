"""A put keeps the fields of other releases, and a field can be converted while two releases run."""

import datetime
import random

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from pytikv.model import Table, accept, apply, bulk, plan
from tests.model.inferred.changed_tables import again, db, record, running, table
from tests.support.cases import each_value
from tests.support.table_parts import row_key_of

__all__ = ["db"]


def in_batch(db, one, row):
    with db.batch() as batch:
        batch.put(one, row)


PUTS = {
    "put": lambda db, one, row: one.put(db, row),
    "put_many": lambda db, one, row: one.put_many(db, [one.cls(2), row]),
    "pessimistic": lambda db, one, row: db.run(lambda txn: one.put(txn, row), pessimistic=True),
    "batch": in_batch,
    "load": lambda db, one, row: bulk.load(db, one, [row]),
}
OPTIONS = {
    "plain": {},
    "indexed": {"index": ["name"], "unique": ["city"]},
    "grouped": {"groups": {"place": ["city"]}},
    "msgpack": {"codec": "msgpack", "version": 3},
    "text": {"keys": "text"},
}
FIELDS = {"name": (str, ""), "city": (str, "")}


@pytest.mark.long(after=2)
@pytest.mark.parametrize("options", OPTIONS)
@pytest.mark.parametrize("put", PUTS)
def test_each_put_keeps_the_fields_of_another_release(db, put, options):
    old = table(**FIELDS, options=OPTIONS[options])
    new = running(db, table(**FIELDS, age=(int, 0), options=OPTIONS[options]), name="ann", city="Oslo", age=30)
    PUTS[put](db, old, old.cls(1, city="Rome"))
    assert new.get(db, 1) == new.cls(1, "", "Rome", 30)
    assert new.check(db).is_sound

    PUTS[put](db.with_options(strict=False), old, old.cls(1, city="Bern"))
    assert new.get(db, 1) == new.cls(1, "", "Bern", 30)


def test_nested_records_keep_their_unknown_fields(db):
    line, later = record(sku=str, count=int), record(sku=str, count=int, note=(str, ""))
    old = table(lines=list[line])
    new = running(db, table(lines=list[later]), lines=[later("a", 1, "gift"), later("b", 1, "fragile")])
    old.put(db, old.cls(1, [line("b", 2), line("c", 1)]))
    assert new.get(db, 1).lines == [later("b", 2, "fragile"), later("c", 1)]


def test_a_row_that_the_class_cannot_read_keeps_them_too(db):
    old = running(db, table(size=int), size=1)
    new = table(size=int | None, age=(int, 0))
    accept(db, [new], ["t.size"])
    running(db, new, size=None, age=30)
    old.put(db, old.cls(1, 2))
    assert new.get(db, 1) == new.cls(1, 2, 30)


def test_a_put_never_lowers_the_version_of_a_row(db, caplog):
    old, new = table(**FIELDS, options={"version": 1}), running(db, table(**FIELDS, options={"version": 2}))
    old.put(db, old.get(db, 1))
    assert new.migrate(db).changed == 0
    assert not caplog.records


def test_a_damaged_row_is_replaced(db):
    one = running(db, table(**FIELDS))
    with db.begin() as txn:
        txn.put(row_key_of(one, 1), b"{broken")
    assert running(db, one, name="ann").get(db, 1).name == "ann"


def test_a_deleted_or_expired_row_leaves_nothing_behind(db):
    fields = {"until": (datetime.datetime | None, None), "options": {"expires": "until"}}
    old, new = table(**fields), table(age=(int, 0), **fields)
    running(db, new, age=30, until=datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC))
    running(db, old)
    assert new.get(db, 1).age == 0
    running(db, new, age=30).delete(db, 1)
    running(db, old)
    assert new.get(db, 1).age == 0


def test_both_names_of_a_renamed_field_get_the_value(db):
    old = running(db, table(mail=(str, "")))
    renaming = running(db, table(email=(str, ""), options={"renamed": {"mail": "email"}, "version": 1}), email="a")
    running(db, old, mail="b")
    assert renaming.get(db, 1).email == "b"
    apply(db, [renaming])
    later = table(email=(str, ""), options={"renamed": {"mail": "email"}, "version": 2})
    apply(db, [later])
    running(db, table(email=(str, ""), options={"version": 2}), email="c")
    assert later.get(db, 1).email == "c"


def message(*names):
    file = descriptor_pb2.FileDescriptorProto(name="row.proto", syntax="proto3")
    described = file.message_type.add(name="Row")
    for number, name in enumerate(names, 1):
        described.field.add(name=name, number=number, type=descriptor_pb2.FieldDescriptorProto.TYPE_INT64)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Row"))


def test_a_message_gets_the_stored_unknown_fields_in_place_of_stale_ones(db):
    old = table(message("id", "size"))
    new = running(db, table(message("id", "size", "age")), size=1, age=30)
    stale = old.get(db, 1)
    running(db, old)
    assert new.get(db, 1) == new.cls(id=1, age=30)
    new.update(db, 1, age=31)
    old.put(db, stale)
    assert new.get(db, 1) == new.cls(id=1, size=1, age=31)


# --- converting a field -----------------------------------------------------------------------------------------------


class Service:
    """One release of a service that moves from kilowatts to watts."""

    def __init__(self, reads, **fields):
        self.table = table(**fields)
        self._reads = reads
        self._names = fields.keys()

    def read(self, db, key):
        row = self.table.get(db, key)
        return row.watts // 1000 if self._reads == "watts" else row.kw

    def write(self, db, key, kw, *, puts):
        values = {name: value for name, value in {"kw": kw, "watts": kw * 1000}.items() if name in self._names}
        if puts or self.table.update(db, key, **values) is None:
            self.table.put(db, self.table.cls(id=key, **values))


@pytest.mark.long
@each_value(pytest.mark.parametrize("applies", [True, False]), pytest.mark.parametrize("rolls_back", [None, 1, 2, 3]))
def test_a_conversion_survives_rolling_deployments_and_a_rollback(db, applies, rolls_back):
    watts = (int | None, None)
    services = [
        Service("kw", kw=int),
        Service("kw", kw=int, watts=watts),
        Service("watts", kw=(int, 0), watts=watts),
        Service("watts", watts=watts),
    ]
    chance, expected = random.Random(7), {}

    def serve(*up):
        for one in up:
            one.table = again(db, one.table)
        for _ in range(12):
            key, kw = chance.randrange(len(expected) + 1), chance.randrange(1, 500)
            chance.choice(up).write(db, key, kw, puts=chance.random() < 0.5)
            expected[key] = kw
        for one in up:
            assert {key: one.read(db, key) for key in expected} == expected

    def deploy(old, new):
        assert [str(step) for step in plan(db, [new.table]) if step.is_refused or step.action == "unsafe"] == []
        serve(old, new)
        serve(new)
        if applies:
            apply(db, [new.table])
        if new is services[1]:
            new.table.select().allow_scan().backfill(db, lambda row: {"watts": row.kw * 1000})

    serve(services[0])
    for step in (1, 2, 3):
        old, new = services[step - 1], services[step]
        deploy(old, new)
        if step == rolls_back:
            serve(new, old)
            serve(old)
            deploy(old, new)
    serve(services[3])

    last = services[3].table
    apply(db, [last])
    last.migrate(db)
    assert {Table("t", services[2].table.cls, key="id").get(db, key).kw for key in expected} == {0}
