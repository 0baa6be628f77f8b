"""Until `finish`, a release that has given up a cascade can neither delete children by it, nor leave orphans."""

import contextlib
import datetime
import gc
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.model import Ref, ReferenceViolation, SchemaError, Table
from pytikv.model.binding import binding
from pytikv.model.references.cascade import Cascade
from pytikv.model.upkeep.orphans import LinkCheck
from tests.model.binding.stores import dataclass
from tests.model.migrations.runner.shop import Folder, rows
from tests.support.cases import each_pair
from tests.support.table_parts import record_access_of

Writer = dataclass("Writer", id=int)
Essay = dataclass("Essay", id=int, author=int | None, editor=(int | None, None))
TABLES = """
CreateTable("writer", [Field("id", int)], key="id"),
CreateTable(
    "essay", [Field("id", int), Field("author", int | None), Field("editor", int | None)], key="id",
    index=["author", "editor"],
    refs=[Reference("author", "writer", on_delete=%r), Reference("editor", "writer", on_delete="cascade")],
)
"""


def release(on_delete, cls=Essay, field="author"):
    # The tables of an earlier test would count as declarations of this program.
    gc.collect()
    writers = Table("writer", Writer, key="id")
    refs = {"editor": Ref(writers, on_delete="cascade")}
    if on_delete:
        refs[field] = Ref(writers, on_delete=on_delete)
    return writers, Table("essay", cls, key="id", index=[field, "editor"], refs=refs)


def filled(db, path, on_delete):
    folder = Folder(path).write(1, TABLES % on_delete)
    folder.apply(db)
    Table("writer", Writer, key="id").put_many(db, [Writer(id=1), Writer(id=2), Writer(id=3)])
    Table("essay", Essay, key="id").put_many(db, [Essay(id=1, author=1), Essay(id=2, author=3, editor=2)])
    return folder


def finish_before(step, folder, db, monkeypatch):
    original = getattr(Cascade, step)

    def finish_first(*arguments):
        monkeypatch.setattr(Cascade, step, original)
        with ThreadPoolExecutor(1) as other:
            other.submit(folder.finish, db).result()
        return original(*arguments)

    monkeypatch.setattr(Cascade, step, finish_first)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("old", "new", "left"),
    [
        ("cascade", "set_null", [None]),
        ("cascade", None, [1]),
        ("set_null", None, [1]),
        ("set_null", "cascade", []),
    ],
)
def test_the_new_release_does_not_follow_the_old_rule(db, tmp_path, old, new, left):
    folder, (writers, essays) = filled(db, tmp_path, old), release(new)
    folder.make([writers, essays], "next")
    folder.apply(db)
    with pytest.raises(ReferenceViolation, match=f"on_delete='{old}'.*pytikv schema finish"):
        writers.delete(db, 1)
    # The other reference goes on working.
    writers.delete(db, 2)
    assert writers.select().values("id").all(db) == [1, 3]
    assert essays.select().values("author").all(db) == [1]

    folder.finish(db)
    writers.delete(db, 1)
    assert essays.select().values("author").all(db) == left


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("old", "new"), [("cascade", "set_null"), ("set_null", "cascade")])
def test_a_begun_step_does_not_bring_the_old_rule_back(db, tmp_path, monkeypatch, old, new):
    folder, (writers, essays) = filled(db, tmp_path, old), release(new)
    folder.make([writers, essays], "next")
    folder.apply(db)

    # The command dies after it has changed the schema, and before it has changed the catalog row.
    monkeypatch.setattr(LinkCheck, "run", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        folder.finish(db)
    with pytest.raises(ReferenceViolation, match=f"on_delete='{old}'.*pytikv schema finish"):
        writers.delete(db, 1)
    assert essays.select().values("author").all(db) == [1, 3]


@pytest.mark.long(on_tikv=True)
def test_the_declarations_are_not_described_again_for_each_delete(db, tmp_path, monkeypatch):
    filled(db, tmp_path, "cascade").write(2, "", 'DropReference("essay", "author")').apply(db)
    tables = release("cascade")
    tables[0].delete(db, 1)
    monkeypatch.setattr(binding, "schema_of", None)
    assert tables[0].delete(db, 3)


@pytest.mark.long(on_tikv=True)
def test_a_new_restrict_holds_for_a_renamed_field(db, tmp_path):
    renamed = dataclass("Essay", id=int, owner=int | None, editor=int | None)
    folder, (writers, essays) = filled(db, tmp_path, "cascade"), release("restrict", renamed, "owner")
    folder.make([writers, essays], "next", renames={"essay.author": "owner"})
    folder.apply(db)
    with pytest.raises(ReferenceViolation):
        writers.delete(db, 1)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("program", ["old release", "without the child", "after an undo"])
def test_other_programs_still_cascade(db, tmp_path, program):
    folder = filled(db, tmp_path, "cascade").write(2, "", 'DropReference("essay", "author")')
    folder.apply(db)
    tables = release("cascade" if program == "old release" else None)
    if program == "without the child":
        tables = [Table("writer", Writer, key="id")]
        gc.collect()
    if program == "after an undo":
        folder.write(3, "", 'AddReference("essay", "author", "writer", on_delete="cascade")').apply(db)
    tables[0].delete(db, 1)
    assert [row["id"] for row in rows(db, "essay")] == [2]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("old", ["cascade", "set_null"])
def test_only_live_children_refuse_the_delete(db, tmp_path, old):
    draft = dataclass("Draft", id=int, author=int | None, until=datetime.datetime | None)

    def deploy(name, on_delete):
        writers = Table("writer", Writer, key="id")
        refs = {"author": Ref(writers, on_delete=on_delete)} if on_delete else {}
        drafts = Table("draft", draft, key="id", index=["author"], refs=refs, expires="until")
        folder.make([writers, drafts], name)
        folder.apply(db)
        return writers, drafts

    folder, past = Folder(tmp_path), datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    deploy("first", old)
    writers, drafts = deploy("next", None)
    gc.collect()
    writers.put_many(db, [Writer(id=1), Writer(id=2)])
    drafts.put_many(db, [draft(id=1, author=1, until=past), draft(id=2, author=2, until=past)])
    drafts.put(db, draft(id=3, author=2, until=None))
    assert writers.delete(db, 1)
    with pytest.raises(ReferenceViolation, match="pytikv schema finish"):
        writers.delete(db, 2)


@pytest.mark.long(on_tikv=True)
@each_pair(
    pytest.mark.parametrize("pessimistic", [False, True]),
    pytest.mark.parametrize("step", ["_guard", "_searches", "_follow", "_change"]),
    pytest.mark.parametrize(("old", "new"), [("cascade", None), ("cascade", "set_null"), ("set_null", None)]),
)
def test_a_delete_that_finish_overtakes_does_not_follow_the_old_rule(
    db, tmp_path, monkeypatch, old, new, step, pessimistic
):
    folder, (writers, essays) = filled(db, tmp_path, old), release(new)
    folder.make([writers, essays], "next")
    folder.apply(db)
    finish_before(step, folder, db, monkeypatch)
    with contextlib.suppress(ReferenceViolation):
        db.run(writers.delete, 1, pessimistic=pessimistic)
    writers.delete(db, 1)
    assert essays.select().order_by("id").values("author").all(db) == [None if new else 1, 3]


@pytest.mark.parametrize("field", ["author", "owner"])
@pytest.mark.parametrize(("old", "new"), list(itertools.permutations(["cascade", "set_null", "restrict"], 2)))
def test_a_release_that_runs_before_apply_does_not_follow_the_old_rule(db, tmp_path, old, new, field):
    filled(db, tmp_path, old)
    writers, _essays = release(new, dataclass("Essay", id=int, editor=int | None, **{field: int | None}), field)
    with pytest.raises((SchemaError, ReferenceViolation), match=r"pytikv schema apply|refers to it"):
        writers.delete(db, 1)
    assert [row["author"] for row in rows(db, "essay")] == [1, 3]


@pytest.mark.long(on_tikv=True)
def test_a_restrict_does_not_hold_for_the_field_that_once_had_its_name(db, tmp_path):
    folder = filled(db, tmp_path, "cascade")
    folder.write(2, 'RenameField("essay", "author", "owner")').deploy(db)
    writers = Table("writer", Writer, key="id")
    refs = {"owner": Ref(writers, "cascade"), "editor": Ref(writers, "cascade"), "author": Ref(writers)}
    cls = dataclass("Essay", id=int, **dict.fromkeys(refs, (int | None, None)))
    essays = Table("essay", cls, key="id", index=list(refs), refs=refs)
    folder.make([writers, essays], "next")
    folder.deploy(db)
    writers.delete(db, 1)
    assert essays.select().values("id").all(db) == [2]


@pytest.mark.long(on_tikv=True)
@each_pair(
    pytest.mark.parametrize("pessimistic", [True, False]),
    pytest.mark.parametrize("step", ["_guard", "_searches", "_change"]),
    pytest.mark.parametrize(("rule", "left"), [("cascade", [3]), ("set_null", [None, 3]), ("restrict", [1, 3])]),
)
def test_a_delete_finds_the_children_if_finish_replaces_their_index(
    db, tmp_path, monkeypatch, rule, left, step, pessimistic
):
    folder = filled(db, tmp_path, rule)
    folder.write(2, 'AddIndex("essay", ("author", "editor"))', 'DropIndex("essay", "author")').apply(db)
    writers = Table("writer", Writer, key="id")
    finish_before(step, folder, db, monkeypatch)
    with pytest.raises(ReferenceViolation) if rule == "restrict" else contextlib.nullcontext():
        db.run(writers.delete, 1, pessimistic=pessimistic)
    assert [row["author"] for row in rows(db, "essay")] == left


@pytest.mark.long(on_tikv=True)
def test_truncate_does_not_stop_halfway_if_a_restrict_waits_for_finish(db, tmp_path):
    node = dataclass("Node", id=int, parent=int)
    old = Table("node", node, key="id", index=["parent"], refs={"parent": Ref("node", "cascade")})
    new = Table("node", node, key="id", index=["parent"], refs={"parent": Ref("node", "restrict")})
    folder = Folder(tmp_path)
    folder.make([old], "first")
    folder.deploy(db)
    # The first step deletes only leaves, and the root is deleted while it still has children.
    old.put_many(db, [node(id=number, parent=600) for number in range(1200)])
    folder.make([new], "next")
    folder.apply(db)
    new.truncate(db)
    assert new.select().count(db) == 0


def with_schools(on_delete, by_name=False):
    gc.collect()
    schools = Table("school", Writer, key="id")
    member = dataclass("Member", id=int, school=int)
    writers = Table("writer", member, key="id", index=["school"], refs={"school": Ref(schools, "cascade")})
    refs = {"author": Ref("writer" if by_name else writers, on_delete)}
    return schools, writers, Table("essay", Essay, key="id", index=["author"], refs=refs)


def filled_with_schools(db, path, on_delete):
    schools, writers, essays = tables = with_schools(on_delete)
    folder = Folder(path)
    folder.make(tables, "first")
    folder.deploy(db)
    schools.put(db, Writer(id=1))
    writers.put_many(db, [record_access_of(writers).cls(id=number, school=1) for number in (1, 2)])
    essays.put(db, Essay(id=1, author=1))
    return folder


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("old", "new"), list(itertools.permutations(["cascade", "set_null", "restrict"], 2)))
def test_a_cascade_before_apply_does_not_follow_the_old_rule_of_grandchildren(db, tmp_path, old, new):
    filled_with_schools(db, tmp_path, old)
    schools, _writers, _essays = with_schools(new)
    with pytest.raises((SchemaError, ReferenceViolation), match=r"pytikv schema apply|refers to it"):
        schools.delete(db, 1)
    assert [row["author"] for row in rows(db, "essay")] == [1]


DELETES_A_WRITER = """
import dataclasses
from pytikv.model import Table

@dataclasses.dataclass
class Writer:
    id: int

def tidy(db):
    Table("writer", Writer, key="id").delete(db, 2)
"""


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("by_name", [False, True])
def test_a_delete_of_a_migration_does_not_ask_the_classes_of_a_later_one(db, tmp_path, by_name):
    folder = filled_with_schools(db, tmp_path, "cascade").write(2, 'Run(tidy, ["writer"])', code=DELETES_A_WRITER)
    tables = with_schools("set_null", by_name)
    folder.make(tables, "next")
    folder.deploy(db)
    assert [row["id"] for row in rows(db, "writer")] == [1]
