"""`plan` lists an upgrade whose result does not follow from the record, or that takes a field from the old release."""

import datetime
import itertools
import time
import uuid

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from pytikv.model import Table, Upgrade, apply
from tests.support.record_kinds import KINDS, record_class
from tests.support.waivers import plan, waived

LABEL = {"label": (str, "")}


@pytest.fixture(autouse=True)
def releases_are_separate_programs(monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)


def release(fields, upgrade=None, kind="dataclass", **options):
    if upgrade:
        options |= {"version": 1, "upgrade": {0: upgrade}}
    return Table("item", record_class(kind, id=(int, 1), **fields), key="id", **options)


def deploy(db, table, **values):
    table.put(db, table.cls(**values))


def listed(db, table):
    return [(step.action, step.name) for step in plan(db, [table]) if step.action in ("unsafe", "note")]


def labelled(function):
    return lambda row: row | {"label": str(function(row))}


@waived
@pytest.mark.long(on_tikv=True)
def test_two_results_for_one_row(db):
    deploy(db, release({}))
    seldom = itertools.cycle("aaaaab")
    for function in (lambda row: uuid.uuid4(), lambda row: next(seldom)):
        assert listed(db, release(LABEL, labelled(function))) == [("unsafe", "label")]
    assert listed(db, release(LABEL, labelled(lambda row: uuid.UUID(int=row["id"])))) == []

    table = release(LABEL, labelled(lambda row: uuid.uuid4()))
    apply(db, [table])
    assert plan(db, [table]) == []


def test_a_clock_that_is_too_coarse_for_the_trial(db):
    deploy(db, release({}))
    for function in (
        lambda row: row | {"label": str(datetime.date.today().year // 1000)},
        lambda row: row | {"label": str(time.time() // 1e12)},
    ):
        assert listed(db, release(LABEL, Upgrade(function, changes=["label"]))) == [("note", "")]
    assert listed(db, release(LABEL, lambda row: row | {"label": str(datetime.time(9))})) == []


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", KINDS)
def test_a_missing_field_must_count_as_its_default(db, kind):
    fields = {"size": (int, 5)}
    deploy(db, release({}, kind=kind))
    apply(db, [release(fields, kind=kind)])
    for upgrade, expected in [
        (labelled(lambda row: row.get("size")), [("unsafe", "label")]),
        (lambda row: {"size": 7} | row, [("unsafe", "size")]),
        (labelled(lambda row: 1 / (row.get("size", 0) - 5)), [("unsafe", "")]),
        (labelled(lambda row: row.get("size", 5)), []),
        (lambda row: {"label": "new"} | row, []),
        (lambda row: row | {"label": ""} if "size" in row else row, []),
    ]:
        assert listed(db, release(fields | LABEL, upgrade, kind)) == expected


def test_a_missing_field_of_a_nested_record(db):
    old, new = (record_class("dataclass", sku=(int, 1), **more) for more in ({}, {"size": (int, 5)}))
    deploy(db, release({"parts": (tuple[old, ...], ())}), parts=(old(),))
    fields = {"parts": (tuple[new, ...], ())}
    apply(db, [release(fields)])
    assert listed(db, release(fields | LABEL, labelled(lambda row: row["parts"][0].get("size"))))
    assert not listed(db, release(fields | LABEL, labelled(lambda row: row["parts"][0].get("size", 5))))


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("default", [b"a", datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)])
def test_a_default_has_the_form_of_the_codec_and_all_names_of_its_field(db, default):
    deploy(db, release({}, codec="msgpack"))
    apply(db, [release({"old": (type(default), default)}, codec="msgpack")])
    fields, options = {"new": (type(default), default)} | LABEL, {"codec": "msgpack", "renamed": {"old": "new"}}
    assert listed(db, release(fields, labelled(lambda row: row.get("old")), **options))
    assert not listed(db, release(fields, labelled(lambda row: row.get("old", default)), **options))


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("kind", KINDS)
def test_a_field_that_only_the_old_release_reads(db, kind):
    deploy(db, release({"size": (int, 5)}, kind=kind), size=9)
    for upgrade, expected in [
        (labelled(lambda row: row.pop("size")), [("unsafe", "size")]),
        (lambda row: row | {"label": "a", "size": 0}, [("unsafe", "size")]),
        (labelled(lambda row: row["size"]), []),
    ]:
        assert listed(db, release(LABEL, upgrade, kind)) == expected


def test_a_field_that_no_release_reads_may_go(db):
    deploy(db, release({"size": (int, 5)}), size=9)
    apply(db, [release({})])
    assert listed(db, release({}, lambda row: {"id": row["id"]})) == []


def message(*names):
    file, pool = descriptor_pb2.FileDescriptorProto(name="item.proto"), descriptor_pool.DescriptorPool()
    item = file.message_type.add(name="Item")
    for number, name in enumerate(names, 1):
        item.field.add(name=name, number=number, type="TYPE_INT64", label="LABEL_OPTIONAL")
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Item"))


def test_messages(db):
    deploy(db, Table("item", message("id", "size"), key="id"), id=1, size=9)
    narrow, wide, counter = message("id"), message("id", "size", "code"), itertools.count()
    for cls, upgrade, expected in [
        (narrow, lambda row: narrow(id=row.id), [("unsafe", "size")]),
        (narrow, lambda row: row, []),
        (wide, lambda row: wide(id=row.id, size=row.size, code=next(counter)), [("unsafe", "code")]),
    ]:
        assert listed(db, Table("item", cls, key="id", version=1, upgrade={0: upgrade})) == expected
