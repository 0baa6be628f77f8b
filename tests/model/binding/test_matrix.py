"""Every public way to read or write follows the stored schema, with any kind of class and of key.

The rows are older than the migrations, which have renamed `mail`, reused the name `credit`, and added `plan` with a
missing value that is not the default of the classes. The nested address has had the same changes. The narrow class
omits all else: a nested field, a unique one, a reference, the revision, the time of the write and the expiry.
Neither class declares these rules, and both call their index by another name than the schema does.
"""

import contextlib
import datetime
import functools
import json
import operator

import msgspec
import pytest

from pytikv.client.handover import put_all
from pytikv.errors import IncompleteWrite, TikvError
from pytikv.model import (
    Index,
    Max,
    Ref,
    Sum,
    Table,
)
from pytikv.model.batch import multi_get
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.migrations import AddCheck, AddField, DropField, RenameField, c
from pytikv.model.regions import arrow_part, regions, scan_part
from tests.model.binding.stores import KINDS, change, create, dataclass, model, stored, struct, terse_struct
from tests.support.table_parts import catalog_of, inner_table

PAST, FUTURE = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2001, 2201))
MOMENT = (datetime.datetime | None, None)
OMITTED = {"token": (str | None, None), "team": (int | None, None), "photo": (str, ""), "version": (int, 0)}
OMITTED |= {"touched": MOMENT, "until": MOMENT}
STORAGES = {
    "tuple keys": {"prefix": b"t"},
    "text keys": {"prefix": b"x", "keys": "text"},
    "groups": {"prefix": b"g", "codec": "msgpack", "shards": 2, "groups": {"large": ["plan_note"]}},
}
STEPS = (
    *(RenameField("user", "mail", "email"), DropField("user", "credit"), AddField("user", "credit", int, missing=7)),
    AddField("user", "plan", str, missing="free"),
    *(RenameField("user", "address.city", "town"), DropField("user", "address.zip")),
    AddField("user", "address.zip", str, missing="000"),
    AddCheck("user", "positive", c.credit >= 0),
)
FIELDS = ("id", "email", "credit", "plan")
ROW = {"id": 1, "email": "a1", "credit": 7, "plan": "free"}


class World:
    """A store with the live row 1 and the expired row 2, and a class of a later release."""

    def __init__(self, db, folder, kind, storage, is_narrow):
        self.db, self.folder, self.is_narrow, self.is_text = db, folder, is_narrow, "keys" in storage
        self._write_old_rows(storage)
        change(db, self.first, *STEPS)
        self.pairs = dict(db.snapshot().scan(b"", b"\xff"))
        self.Address = kind("Address", town=str, zip=(str, "999"), **({} if is_narrow else {"floor": (int, 0)}))
        shown = {"id": int, "email": str, "credit": (int, 100), "plan": (str, "pro"), "plan_note": (str, "")}
        self.User = kind("User", **shown, address=self.Address, **({} if is_narrow else OMITTED))
        self.users = Table("user", self.User, key="id", unique=["email"], index=self._covering("email"), **storage)
        self.everyone, self.by_email = self.users.select().allow_scan(), self.users.select(email="a1")
        self.both_emails = self.users.select(self.users.c.email.in_(["a1", "a2"]))

    def _covering(self, field):
        return [Index("id", covering=() if self.is_text else [field], name=f"with-{field}")]

    def _write_old_rows(self, storage):
        Address = dataclass("Address", city=str, zip=str, floor=(int, 0))
        User = dataclass("User", id=int, mail=str, credit=str, plan_note=(str, ""), address=Address, **OMITTED)
        self.teams = Table("team", dataclass("Team", id=int), key="id", prefix=storage["prefix"])
        rules = {"revision": "version", "updated": "touched", "expires": "until", "unique": ["mail", "token"]}
        refs = None if self.is_text else {"team": Ref(self.teams, "cascade")}
        self.first = Table(
            "user", User, key="id", index=["team", *self._covering("mail")], refs=refs, **rules, **storage
        )
        create(self.db, self.first, self.teams)
        self.teams.put(self.db, self.teams.cls(id=5))
        common = {"credit": "dropped", "address": Address(city="Oslo", zip="dropped", floor=3), "team": 5, "photo": "p"}
        rows = [
            User(id=id, mail=f"a{id}", token=f"t{id}", until=until, touched=PAST, **common)
            for id, until in ((1, FUTURE), (2, PAST))
        ]
        assert load(self.db, self.first, rows).is_complete

    def reset(self):
        with self.db.begin() as txn:
            now = dict(txn.scan(b"", b"\xff"))
            txn.batch_delete(list(now.keys() - self.pairs.keys()))
            put_all(txn, {key: value for key, value in self.pairs.items() if now.get(key) != value})

    def address(self):
        return self.Address(town="Rome", zip="000", **({} if self.is_narrow else {"floor": 3}))

    def changed(self, changes):
        old = self.users.get(self.db, 1)
        return self.User(**{name: getattr(old, name) for name in self.User.__annotations__} | changes)

    def exported(self):
        export(self.db, self.users, self.folder / "users.jsonl")
        return list(map(json.loads, (self.folder / "users.jsonl").read_text().splitlines()))

    def in_batch(self, record):
        with contextlib.suppress(IncompleteWrite), self.db.batch() as writer:
            writer.put(self.users, record)
        for error in writer.result.errors.values():
            raise error

    def loaded(self, record):
        for refused in load(self.db, self.users, [record], max_errors=1).errors:
            raise TikvError(refused.reason)

    def assert_sound(self):
        report = self.users.check(self.db)
        assert (report.problems, report.skipped) == ([], [])
        # A path that had used the declaration itself would have loaded the rules for tables without migrations.
        assert "inferred" not in vars(catalog_of(self.users))


@pytest.fixture
def world(db, tmp_path, kind, storage, view):
    return World(db, tmp_path, kind, STORAGES[storage], view == "narrow")


# Each kind of class occurs, and each storage meets each view. The last three cases reach further branches.
CASES = [
    *zip(KINDS, [*STORAGES] * 2, ["narrow", "whole"] * 3, strict=True),
    (struct, "groups", "whole"),
    (model, "groups", "narrow"),
    (terse_struct, "tuple keys", "whole"),
]


matrix = pytest.mark.parametrize(("kind", "storage", "view"), CASES)


@contextlib.contextmanager
def named(way):
    try:
        yield
    except BaseException as error:
        error.add_note(f"The way was: {way}")
        raise


def value(row, name):
    return row[name] if isinstance(row, dict) else getattr(row, name)


def locked(w, method, *args, **fields):
    return w.db.run(functools.partial(method, **fields), *args, pessimistic=True)


def rolled_back(w, work):
    with w.db.begin() as txn:
        found = work(txn)
        txn.rollback()
    return found


NESTED = (*FIELDS, "address")
READS = {
    "get": lambda w: [w.users.get(w.db, id) for id in (1, 2)],
    "get in a transaction": lambda w: [w.db.run(w.users.get, id, isolation="serializable") for id in (1, 2)],
    "get of the newest": lambda w: [w.db.run(w.users.get, id, isolation="RC", pessimistic=True) for id in (1, 2)],
    "get of fields": lambda w: [w.users.get(w.db, id, fields=NESTED) for id in (1, 2)],
    "get_many": lambda w: w.users.get_many(w.db, [1, 2]),
    "get_many of fields": lambda w: w.users.get_many(w.db, [1, 2], fields=NESTED),
    "get_for_update": lambda w: [w.db.run(w.users.get_for_update, id) for id in (1, 2)],
    "get_many_for_update": lambda w: locked(w, w.users.get_many_for_update, [1, 2]),
    "multi_get": lambda w: multi_get(w.db, {w.users: [1, 2]})[w.users],
    "by": lambda w: [w.users.by(w.db, email=email) for email in ("a1", "a2")],
    "by_for_update": lambda w: [locked(w, w.users.by_for_update, email=email) for email in ("a1", "a2")],
    "all": lambda w: w.everyone.all(w.db),
    "all by an index": lambda w: w.both_emails.all(w.db),
    "a union": lambda w: w.users.select((w.users.c.email == "a1") | (w.users.c.id == 2)).all(w.db),
    "a filter": lambda w: w.everyone.where(w.users.c.address.zip == "000", credit=7, plan="free").all(w.db),
    "a sort": lambda w: w.everyone.order_by("credit").allow_sort().all(w.db),
    "a subquery": lambda w: w.users.select(w.users.c.email.in_(w.everyone.values("email"))).all(w.db),
    "only": lambda w: w.everyone.only(*NESTED).all(w.db),
    "only by an index": lambda w: w.both_emails.only(*NESTED).all(w.db),
    "iter": lambda w: list(w.both_emails.iter(w.db)),
    "first": lambda w: [w.by_email.first(w.db)],
    "one": lambda w: [w.everyone.one(w.db)],
    "page": lambda w: w.both_emails.order_by("email").limit(5).page(w.db).rows,
    "query": lambda w: w.users.select(email="a1").all(w.db),
    "arrow": lambda w: w.everyone.arrow(w.db).read_all().to_pylist(),
    "scan_part": lambda w: [row for part in regions(w.db, w.users) for row in scan_part(w.db, w.users, part)],
    "arrow_part": lambda w: [
        row for part in regions(w.db, w.users) for row in arrow_part(w.db, w.users, part).read_all().to_pylist()
    ],
    "export": lambda w: [{name.lower(): one for name, one in row.items()} for row in w.exported()],
    "returning": lambda w: rolled_back(w, w.both_emails.returning().delete),
    "reflect": lambda w: Table.reflect(w.db, "user", prefix=w.users.schema.prefix).select(email="a1").all(w.db),
}
RESULTS = {
    "exists": (lambda w: [w.users.exists(w.db, id) for id in (1, 2)], [True, False]),
    "count": (lambda w: [w.everyone.count(w.db), w.both_emails.count(w.db), w.users.select().count(w.db)], [1, 1, 1]),
    "covered": (lambda w: w.users.select(id=1).using("with-email").values("email").all(w.db), ["a1"]),
    "flat arrow": (lambda w: w.everyone.only(*FIELDS).arrow(w.db).read_all().to_pylist(), [ROW]),
    "aggregate": (lambda w: w.everyone.aggregate(w.db, sum=Sum("credit")), {"sum": 7}),
    "an end of an index": (lambda w: w.everyone.aggregate(w.db, last=Max("email")), {"last": "a1"}),
    "group_by": (lambda w: w.everyone.group_by("plan").aggregate(w.db, n=Sum("id")), [{"plan": "free", "n": 1}]),
    "count_by": (lambda w: w.everyone.count_by(w.db, "email"), {"a1": 1}),
    "distinct": (lambda w: w.everyone.values("plan").distinct().all(w.db), ["free"]),
    "explain": (lambda w: w.both_emails.explain(w.db).rows_returned, 1),
    "index_states": (lambda w: w.users.index_states(w.db), {"email": "ready", "with-email": "ready"}),
}


@matrix
def test_each_read_shows_what_the_schema_says(world):
    for way, read in READS.items():
        with named(way):
            (row,) = filter(None, read(world))
            assert {name: value(row, name) for name in FIELDS} == ROW
            assert all(text in repr(value(row, "address")) for text in ("Oslo", "000"))
            assert "dropped" not in repr(row)
    for way, (read, expected) in RESULTS.items():
        with named(way):
            assert read(world) == expected
    world.assert_sound()
    assert dict(world.db.snapshot().scan(b"", b"\xff")) == world.pairs


REPLACEMENTS = {
    "put": lambda w, record: w.users.put(w.db, record),
    "put with locks": lambda w, record: locked(w, w.users.put, record),
    "put_many": lambda w, record: w.users.put_many(w.db, [record]),
    "upsert": lambda w, record: w.users.upsert(w.db, record),
    "batch": World.in_batch,
    "load": World.loaded,
}
UPDATES = {
    "update": lambda w, changes: w.users.update(w.db, 1, **changes),
    "update_many": lambda w, changes: w.users.update_many(w.db, {1: changes}),
    "upsert by an index": lambda w, changes: w.users.upsert(w.db, w.changed({}), by="email", update=changes),
    "update of a query": lambda w, changes: w.both_emails.update(w.db, **changes),
    "backfill": lambda w, changes: w.both_emails.backfill(w.db, lambda row: changes),
    "backfill of a value": lambda w, changes: w.users.select(email="a1").backfill(w.db, lambda _: changes),
    **{way: lambda w, changes, put=put: put(w, w.changed(changes)) for way, put in REPLACEMENTS.items()},
}
INSERTS = {
    "insert": lambda w, record: w.users.insert(w.db, record),
    "insert_many": lambda w, record: w.users.insert_many(w.db, [record]),
    **REPLACEMENTS,
}
DELETES = {
    "delete": lambda w: w.users.delete(w.db, 1),
    "delete_many": lambda w: w.users.delete_many(w.db, [1]),
    "delete of a query": lambda w: w.by_email.delete(w.db),
    "delete_in_steps": lambda w: w.by_email.delete_in_steps(w.db),
    "delete in steps of one": lambda w: w.users.select(email="a1").delete_in_steps(w.db),
    "truncate": lambda w: w.users.truncate(w.db),
    "cascade": lambda w: w.users.delete(w.db, 1) if w.is_text else w.teams.delete(w.db, 5),
}


def entries(world):
    """Return the keys of the entries in all indexes, and those that the first class gives the stored rows."""
    found, expected = dict(world.db.snapshot().scan(b"", b"\xff")), set()
    rows = inner_table(world.first)
    for id in (1, 2, 3):
        if members := stored(world.db, world.first, id):
            members |= {"credit": "", "address": {"city": "", "zip": ""}}
            expected.update(entry.key for entry in rows.new_row(msgspec.convert(members, world.first.cls)).entries)
    return set(filter(rows.schema.is_entry, found)), expected


@pytest.mark.long(on_tikv=True)
@matrix
def test_each_write_keeps_the_schema(world):
    db, before = world.db, stored(world.db, world.first, 1)
    kept = {name: before[name] for name in ("id", "token", "team", "photo", "until", "plan_note")}
    for way, update in UPDATES.items():
        with named(way):
            with pytest.raises(TikvError, match="check 'positive'"):
                update(world, {"credit": -1})
            update(world, {"email": "b1", "credit": 100, "address": world.address()})
            row, address = stored(db, world.first, 1), {"city": "Rome", "zip~2": "000", "floor": 3}
            assert row.pop("touched") > before["touched"]
            assert row == kept | {"mail": "b1", "credit~2": 100, "plan": "free", "address": address, "version": 2}
            assert operator.eq(*entries(world))
            world.reset()
    for way, insert in INSERTS.items():
        with named(way):
            with pytest.raises(TikvError, match="unique index 'email'"):
                insert(world, world.User(id=3, email="a1", address=world.address()))
            # The expired row gives way, and the new one inherits nothing.
            insert(world, world.User(id=3, email="a2", address=world.Address(town="Rome")))
            row = stored(db, world.first, 3)
            assert (row["mail"], row["credit~2"], row["plan"], row["address"]["zip~2"]) == ("a2", 100, "pro", "999")
            assert (row["version"], row.get("token"), stored(db, world.first, 2)) == (1, None, {})
            assert row["touched"] > before["touched"]
            assert operator.eq(*entries(world))
            world.reset()
    for way, delete in DELETES.items():
        with named(way):
            delete(world)
            assert stored(db, world.first, 1) == {}
            assert operator.eq(*entries(world))
            world.reset()
    world.assert_sound()
