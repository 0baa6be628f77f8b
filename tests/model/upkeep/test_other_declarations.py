"""A declaration that would misread the stored rows or entries is refused, and a mere rename is not."""

import dataclasses
import datetime
import json
import uuid

import pytest

from pytikv.client.handover import put_all
from pytikv.model import Index, SchemaError, Table
from tests.support.earlier_tables import description_of, remove_schema
from tests.support.table_parts import catalog_key_of


@pytest.fixture(autouse=True)
def releases_are_separate_programs(monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)


def release(*fields, **options):
    cls = dataclasses.make_dataclass("Item", fields)
    return Table("item", cls, **{"key": "id", **options})


def rows(db, table, tags=None):
    query = table.select() if tags is None else table.select(table.c.tags.contains(tags))
    return [dataclasses.astuple(row) for row in query.iter(db.snapshot())]


def forget(db, table, *members):
    """Make the catalog row look as earlier versions of pytikv wrote it."""
    with db.begin() as txn:
        row = json.loads(txn.get(catalog_key_of(table)))
        for form in (row["rows"], *row["forms"].values()):
            for member in members:
                form.pop(member, None)
        put_all(txn, {catalog_key_of(table): json.dumps(row).encode()})


ID, NAME, PHOTO = ("id", int), ("name", str), ("photo", str, "")
GROUP = {"groups": {"large": ["photo"]}}


def test_a_release_without_a_group_follows_the_schema_or_is_refused(db):
    old, new = release(ID, NAME, PHOTO), release(ID, NAME, PHOTO, **GROUP)
    old.put(db, old.cls(1, "ann", "first"))
    remove_schema(db, old, description_of(old))
    assert rows(db, new) == rows(db, old) == [(1, "ann", "first")]

    new.update(db, 1, name="anna")
    # The stored schema tells the old class where the field is.
    assert rows(db, old) == [(1, "anna", "first")]
    remove_schema(db, new)
    for call in (
        lambda: old.get(db, 1),
        lambda: rows(db, old),
        lambda: old.update(db, 1, photo="second"),
        lambda: old.delete(db, 1),
    ):
        with pytest.raises(SchemaError, match=r"the field 'photo' .*group"):
            call()
    assert rows(db, new) == [(1, "anna", "first")]


def test_a_field_does_not_move_into_a_group_once_the_table_has_a_schema(db):
    old, new = release(ID, NAME, PHOTO), release(ID, NAME, PHOTO, **GROUP)
    old.put(db, old.cls(1, "ann", "first"))
    remove_schema(db, old, description_of(old))
    old.put(db, old.cls(2, "bob", "second"))
    with pytest.raises(SchemaError, match="the field 'photo' is not stored in the group 'large'"):
        new.update(db, 1, name="anna")


def test_a_release_without_the_fields_of_a_group_deletes_them_with_the_row(db):
    old, new = release(ID, NAME), release(ID, NAME, PHOTO, **GROUP)
    new.put(db, new.cls(1, "ann", "private"))
    old.update(db, 1, name="anna")
    assert rows(db, new) == [(1, "anna", "private")]
    old.delete(db, 1)
    old.put(db, old.cls(1, "bob"))
    assert rows(db, new) == [(1, "bob", "")]


def test_a_row_that_replaces_an_expired_one_does_not_inherit_its_groups(db):
    until = ("until", datetime.datetime | None)
    old, new = release(ID, until, expires="until"), release(ID, until, PHOTO, expires="until", **GROUP)
    new.put(db, new.cls(1, datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC), "private"))
    old.put(db, old.cls(1, None))
    assert rows(db, new) == [(1, None, "")]


def test_another_key_field_is_no_rename(db):
    old = release(ID, ("cents", int))
    old.put(db, old.cls(1, 1250))
    remove_schema(db, old)
    with pytest.raises(SchemaError, match="fields: id, now cents"):
        release(("cents", int), key="cents").get(db, 1)
    assert rows(db, release(("number", int), key="number", renamed={"id": "number"})) == [(1,)]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("is_earlier", [False, True])
def test_another_covered_field_is_no_rename(db, is_earlier):
    def covering(field, *fields, **options):
        return release(ID, NAME, *fields, index=[Index("name", covering=[field])], **options)

    old = covering("credit", ("credit", int), ("cents", int, 0))
    old.put(db, old.cls(1, "ann", 12, 1250))
    remove_schema(db, old)
    if is_earlier:
        forget(db, old, "cover_names")
    renamed = covering("balance", ("balance", int), renamed={"credit": "balance"})
    assert renamed.select(name="ann").only("balance").first(db.snapshot()) == {"balance": 12}

    other = covering("cents", ("cents", int, 0))
    with pytest.raises(SchemaError, match=r"out of date|missing"):
        other.select(name="ann").only("cents").first(db.snapshot())
    release(ID, NAME, ("credit", int), ("cents", int, 0)).drop_index(db, "name")
    other = covering("cents", ("credit", int), ("cents", int, 0))
    other.build_index(db, "name")
    assert other.select(name="ann").only("cents").first(db.snapshot()) == {"cents": 1250}


@pytest.mark.parametrize("hint", [list[uuid.UUID], set[uuid.UUID] | None, tuple[uuid.UUID, ...]])
@pytest.mark.parametrize("has_schema", [True, False])
def test_an_index_over_elements_of_another_type_is_not_used(db, hint, has_schema):
    tag, index = uuid.UUID(int=7), [Index("tags", each="tags")]
    old, new = release(ID, ("tags", list[str]), index=index), release(ID, ("tags", hint), index=index)
    old.put(db, old.cls(1, [str(tag)]))
    if not has_schema:
        remove_schema(db, old)
    for call in (lambda: rows(db, new, tags=tag), lambda: new.delete(db, 1)):
        with pytest.raises(SchemaError, match="'tags'"):
            call()
    assert len(rows(db, old, tags=str(tag))) == 1


@dataclasses.dataclass
class Tag:
    name: str


@pytest.mark.parametrize(
    ("hint", "tags"),
    [(list[Tag], [Tag("a")]), (list[str | Tag] | None, [Tag("a")]), (list[list[str]], [["a"]]), (Tag, Tag("a"))],
)
def test_an_undeclared_index_over_elements_that_no_key_can_hold_refuses_the_first_write(db, hint, tags):
    old = release(ID, ("tags", list[str]), index=[Index("tags", each="tags")])
    old.put(db, old.cls(1, ["a"]))
    remove_schema(db, old)
    new = release(ID, ("tags", hint))
    with pytest.raises(SchemaError, match="its index 'tags' cannot be maintained by the class"):
        new.put(db, new.cls(2, tags))
    assert rows(db, old, tags="a") == [(1, ["a"])]
