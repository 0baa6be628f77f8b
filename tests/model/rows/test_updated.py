"""`updated=`: every write of the program sets the field to PD's time, which never goes back for a row."""

import dataclasses
import pickle
from datetime import UTC, datetime

import msgspec
import pydantic
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2

from pytikv.client.txn.batches import record_batches
from pytikv.errors import CommitUndetermined
from pytikv.model import Ref, RowError, SchemaError, Sequence, Table, bulk
from pytikv.model.export import export
from pytikv.model.rows.expiry import time_at
from pytikv.model.storage import registry
from tests.model.rows.batch_writes import batch_put
from tests.support.direct_writes import write_pairs
from tests.support.rivals import as_rival
from tests.support.round_trips import simulate, trips_of
from tests.support.table_parts import encoded_row, row_value_of
from tests.support.user_releases import release

PAST, FUTURE = datetime(2001, 1, 1, tzinfo=UTC), datetime(2101, 1, 1, tzinfo=UTC)
CHANGED = ("changed", datetime | None, None)


@dataclasses.dataclass(frozen=True, slots=True)
class Post:
    id: int | None = None
    title: str = ""
    changed: datetime | None = None
    rev: int = 0
    until: datetime | None = None


class Struct(msgspec.Struct, frozen=True):
    id: int
    title: str = ""
    changed: datetime = PAST


class Model(pydantic.BaseModel, frozen=True):
    id: int
    title: str = ""
    changed: pydantic.AwareDatetime | None = None


def _message_class():
    kinds, pool = descriptor_pb2.FieldDescriptorProto, descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    file = descriptor_pb2.FileDescriptorProto(name="post.proto", syntax="proto3")
    file.dependency.append(timestamp_pb2.DESCRIPTOR.name)
    fields = file.message_type.add(name="Post").field
    fields.add(name="id", number=1, type=kinds.TYPE_INT64)
    fields.add(name="title", number=2, type=kinds.TYPE_STRING)
    fields.add(name="changed", number=3, type_name=".google.protobuf.Timestamp")
    fields.add(name="times", number=4, type_name=".google.protobuf.Timestamp", label=kinds.LABEL_REPEATED)
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Post"))


Message = _message_class()


def posts(cls=Post, **options):
    registry._registered.clear()
    return Table("post", cls, **{"key": "id", "updated": "changed"} | options)


def now(db):
    with db.begin() as txn:
        return time_at(txn.start_ts)


def time_of(record):
    return record.changed.ToDatetime(UTC) if isinstance(record, Message) else record.changed


WRITES = {
    "put": lambda db, table, old: table.put(db, old),
    "put_many": lambda db, table, old: table.put_many(db, [old]),
    "pessimistic put": lambda db, table, old: db.run(table.put, old, pessimistic=True),
    "batch": batch_put,
    "update": lambda db, table, old: table.update(db, 1, title="new"),
    "update without changes": lambda db, table, old: table.update(db, 1),
    "backfill": lambda db, table, old: table.select(id=1).backfill(db, lambda _: {"title": "new"}),
    "update of a query": lambda db, table, old: table.select(id=1).update(db, title="new"),
    "load without a time": lambda db, table, old: bulk.load(db, table, [Post(1, "new")]),
}
OPTIONS = [
    {},
    {"index": ["changed"], "revision": "rev"},
    {"groups": {"text": ["title"]}, "expires": "until"},
    {"keys": "text"},
]


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("options", OPTIONS, ids=lambda options: "-".join(options))
def test_every_write_sets_the_time_unless_the_row_has_a_later_one(db, write, options):
    table = posts(**options)
    for earlier in (PAST, FUTURE):
        table.delete(db, 1)
        bulk.load(db, table, [Post(1, "old", earlier)])
        # The time in a given record does not count.
        old, began = dataclasses.replace(table.get(db, 1), changed=FUTURE.replace(year=2200)), now(db)
        WRITES[write](db, table, old)
        assert max(began, earlier) <= table.get(db, 1).changed <= max(now(db), earlier)
        assert table.check(db).is_sound


@pytest.mark.parametrize("cls", [Post, Struct, Model, Message], ids=lambda cls: cls.__module__)
def test_each_kind_of_record_comes_back_with_the_time_of_its_transaction(db, cls):
    table, given = posts(cls), cls(id=1)
    for write in (table.insert, table.put, lambda txn, _: table.update(txn, 1, title="new")):
        with db.begin() as txn:
            returned = write(txn, given)
        assert time_of(returned) == time_at(txn.start_ts)
        assert table.get(db, 1) == returned
    assert given == cls(id=1)

    began = now(db)
    batch_put(db, table, cls(id=2))
    bulk.load(db, table, [cls(id=3), returned])
    assert all(began <= time_of(one) <= now(db) for one in table.get_many(db, [2, 3]))
    assert table.get(db, 1) == returned


def test_an_older_pessimistic_transaction_does_not_take_the_time_back(db):
    table = posts()
    for write in (lambda txn: table.put(txn, Post(1)), lambda txn: table.update(txn, 1, title="old")):
        with db.begin(pessimistic=True, isolation="SI") as txn:
            with as_rival():
                while (newer := table.put(db, Post(1)).changed) == time_at(txn.start_ts):
                    pass
            assert write(txn).changed == newer
        assert table.get(db, 1).changed == newer


def test_a_load_keeps_the_time_that_it_brings_and_does_not_miss_the_column(db):
    table = posts(ids=Sequence("post"), index=["changed"])
    table.insert(db, Post())
    bulk.load(db, table, [Post(1, "other", PAST), Post(2, changed=PAST)])
    assert [post.id for post in table.select(changed=PAST).all(db)] == [1, 2]
    assert bulk.load(db, table, [{"id": 3, "title": "", "rev": 0, "until": None}]).notes == []


@pytest.mark.parametrize("options", OPTIONS, ids=lambda options: "-".join(options))
def test_a_load_of_an_edited_export_moves_the_time_of_the_changed_rows(db, tmp_path, options):
    table, path = posts(**options), tmp_path / "posts.csv"
    bulk.load(db, table, [Post(1, "edited", PAST), Post(2, "same", PAST), Post(3, "deleted", PAST)])
    export(db, table, path)
    path.write_text(path.read_text().replace("edited", "new"))
    table.delete(db, 3)
    began = now(db)
    bulk.load(db, table, path)
    edited, same, added = table.select().all(db)
    assert (edited.title, same.changed, added.changed) == ("new", PAST, PAST)
    assert began <= edited.changed <= now(db)
    assert table.check(db).is_sound


@pytest.mark.parametrize("cls", [Post, Struct, Model, Message], ids=lambda cls: cls.__module__)
def test_each_kind_of_record_is_compared_with_the_row_that_it_replaces(db, cls):
    table, time = posts(cls), PAST.replace(year=2002)
    given = {"changed": {"seconds": int(time.timestamp())} if cls is Message else time}
    for _ in range(2):
        bulk.load(db, table, [cls(id=1, title="old", **given)])
        assert time_of(table.get(db, 1)) == time
    began = now(db)
    bulk.load(db, table, [cls(id=1, title="new", **given)])
    assert time_of(table.get(db, 1)) >= began


def test_a_load_that_continues_does_not_take_back_the_time_of_an_edit(db, tmp_path, monkeypatch):
    table, state = posts(), tmp_path / "state"
    bulk.load(db, table, [Post(1, "old", PAST)])

    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        # The load ends between the commit of a wave and the note of it.
        patch.setattr("pytikv.model.transfer.load.loader.Loader._tell_progress", interrupt)
        with pytest.raises(KeyboardInterrupt):
            bulk.load(db, table, [Post(1, "new", PAST)], checkpoint=state)
    edited = table.get(db, 1)
    assert bulk.load(db, table, [Post(1, "new", PAST)], checkpoint=state).rows == 1
    assert (table.get(db, 1), edited.changed > PAST) == (edited, True)


@pytest.mark.parametrize("options", OPTIONS, ids=lambda options: "-".join(options))
@pytest.mark.parametrize("reset_fields", [False, True])
def test_a_second_load_takes_back_the_time_of_an_edit_only_if_it_is_told_to(db, options, reset_fields):
    table, rows = posts(**options), [Post(id, "new", PAST) for id in (1, 2, 3)]
    bulk.load(db, table, [Post(1, "old", PAST), Post(2, "old", PAST)])
    assert bulk.load(db, table, rows).notes == []
    times = [post.changed for post in table.select().all(db)]
    (note,) = bulk.load(db, table, rows, max_bytes=1, reset_fields=reset_fields).notes
    assert note.endswith("'changed': 2. To backdate them, load them again and pass reset_fields=['changed']")
    assert [post.changed for post in table.select().all(db)] == times != [PAST] * 3
    assert bulk.load(db, table, rows, reset_fields=["changed"]).notes == []
    assert [post.changed for post in table.select().all(db)] == [PAST] * 3
    assert table.check(db).is_sound


@pytest.mark.parametrize("reset_fields", [False, ["changed"]])
def test_a_load_that_repeats_a_lost_commit_keeps_the_time_of_an_edit(db, monkeypatch, reset_fields):
    table, run, commits = posts(), record_batches.run_escalating, []
    bulk.load(db, table, [Post(1, "old", PAST)])

    async def lose_first_response(*arguments, **options):
        commits.append(await run(*arguments, **options))
        if len(commits) == 1:
            raise CommitUndetermined("planted")
        return commits[-1]

    monkeypatch.setattr(record_batches, "run_escalating", lose_first_response)
    began = now(db)
    assert bulk.load(db, table, [Post(1, "new", PAST)], reset_fields=reset_fields).rows == 1
    assert len(commits) == 2
    assert table.get(db, 1).changed >= began


def test_a_batch_stores_a_record_as_it_was_when_it_was_given(db):
    table = release(("name", str, ""), CHANGED, updated="changed")
    with db.batch() as batch:
        batch.put(table, record := table.cls(1, "given"))
        record.name = "later"
    assert table.get(db, 1).name == "given"


def test_maintenance_keeps_the_time(db):
    old = release(CHANGED, updated="changed")
    bulk.load(db, old, [old.cls(1, PAST)])
    fields = (CHANGED, ("cents", int, 0))
    new = release(*fields, updated="changed", index=["cents"], version=2)
    new.build_index(db, "cents")
    new.check(db, repair=True)
    assert new.get(db, 1) == new.cls(1, PAST, 0)


def test_set_null_sets_the_time_of_the_children(db):
    users = release()
    child = dataclasses.make_dataclass("Child", [("id", int), ("user", int | None), CHANGED])
    refs = {"user": Ref(users, on_delete="set_null")}
    table = Table("child", child, key="id", index=["user"], refs=refs, updated="changed")
    users.put(db, users.cls(1))
    bulk.load(db, table, [child(1, 1, PAST)])
    with db.begin() as txn:
        users.delete(txn, 1)
    assert table.get(db, 1) == child(1, None, time_at(txn.start_ts))


def test_a_put_replaces_a_row_whose_time_is_missing_damaged_or_without_a_zone(db):
    table = posts()
    key = encoded_row(table, table.put(db, Post(1))).row_key
    for value in (b"\xff", *(row_value_of(table, Post(1, "", one)) for one in (None, FUTURE.replace(tzinfo=None)))):
        write_pairs(db, {key: value})
        with db.begin() as txn:
            assert table.put(txn, Post(1)).changed == time_at(txn.start_ts)


def test_the_time_costs_no_round_trip():
    def trips(**options):
        async def work(db, rt):
            table = posts(index=["title"], **options)
            await table.put(db, Post(1))
            calls = [table.insert(db, Post(2)), table.put(db, Post(1, "a")), table.update(db, 1, title="b")]
            return [await trips_of(rt, call) for call in calls]

        return simulate(work)

    assert trips() == trips(updated=None) == [2, 3, 3]


def test_a_pickled_table_sets_the_time(db):
    assert pickle.loads(pickle.dumps(posts())).put(db, Post(1)).changed is not None


def test_an_update_cannot_name_the_field_and_a_put_needs_a_record(db):
    table = posts()
    table.put(db, Post(1))
    with pytest.raises(RowError, match="the table sets itself"):
        table.update(db, 1, changed=PAST)
    with pytest.raises(RowError, match="the table sets itself"):
        table.select(id=1).update(db, changed=PAST)
    with pytest.raises(RowError, match="stores records of class Post, not int"):
        table.put(db, 5)


def model_with(hint):
    return pydantic.create_model("Post", id=(int, ...), changed=(hint, ...))


@pytest.mark.parametrize(
    ("cls", "options", "text"),
    [
        (Post, {"updated": "chnged"}, "must be one of the fields id, title"),
        (Post, {"updated": True}, "must be one of the fields"),
        (Post, {"updated": "title"}, "needs a field of the type datetime"),
        (Post, {"key": ("id", "changed")}, "cannot be part of the key"),
        (Post, {"groups": {"times": ["changed"]}}, "or of a group"),
        (Post, {"expires": "changed"}, "every write would expire the row"),
        (model_with(datetime | str), {}, "needs a field of the type datetime"),
        (model_with(pydantic.NaiveDatetime), {}, "cannot be a NaiveDatetime"),
        (model_with(pydantic.PastDatetime), {}, "cannot be a PastDatetime"),
        (Message, {"updated": "title"}, "google.protobuf.Timestamp"),
        (Message, {"updated": "times"}, "google.protobuf.Timestamp"),
    ],
)
def test_an_unsuitable_field_is_refused(cls, options, text):
    with pytest.raises(SchemaError, match=text):
        posts(cls, **options)


@pytest.mark.parametrize("default", [dataclasses.field(default_factory=datetime.now), datetime.min])
def test_a_default_without_a_zone_is_refused(default):
    with pytest.raises(SchemaError, match="has a default without a time zone"):
        release(("changed", datetime, default), updated="changed")


def test_a_load_refuses_a_time_without_a_zone(db):
    table = posts()
    report = bulk.load(db, table, [Post(1, changed=PAST.replace(tzinfo=None))], max_errors=1)
    assert "has no time zone" in str(report)
    assert table.get(db, 1) is None


@pytest.mark.parametrize("own", [None, PAST.replace(tzinfo=None)])
def test_a_batch_ignores_the_time_of_a_record_like_put(db, own):
    table = release(("changed", datetime, PAST), updated="changed", index=["changed"])
    began = now(db)
    table.put(db, table.cls(1, own))
    batch_put(db, table, table.cls(2, own))
    assert [row.changed >= began for row in table.select().all(db)] == [True, True]
