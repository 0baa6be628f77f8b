"""The limits of a declaration, and which declarations may exist side by side."""

import dataclasses
import datetime

import pydantic
import pytest

from pytikv.model import Desc, Index, SchemaError, Table

Row = dataclasses.make_dataclass("Row", [("id", int), ("a", int), ("b", int), ("until", datetime.datetime)])


def test_declarations_at_the_limits_are_accepted():
    assert Table("t" * 64, Row, key="id", shards=2).schema.shards == 2
    assert Table("many", Row, key="id", shards=4096).schema.shards == 4096
    # These tuples cannot be mistaken for one index over several fields.
    table = Table("row", Row, key="id", unique=("a",), index=("b", ("a", "b")))
    assert repr(table) == "Table('row', Row, key=('id',), unique=['a'], index=['b', 'a_b'])"


def test_declarations_beyond_the_limits_are_refused():
    for options, text in [
        *(({"shards": count}, "shards must be") for count in (-1, 1, 4097, False, 2.0)),
        ({"index": [Index("a", name="1st")]}, "not a valid name for an index"),
        *(({"groups": groups}, "needs a valid name and a list") for groups in ({"1": ["a"]}, {"g": "a"}, {"g": []})),
        ({"index": [Index("a", covering="until")], "groups": {"g": ["until"]}}, "because index 'a' uses it"),
        ({"index": [Index("a", covering=["c"])]}, "contains 'c'"),
        *(({"version": 2, "upgrade": {old: dict}}, "not a version below") for old in (-1, 2, True)),
        *(({"version": 2, "upgrade": upgrade}, "must map versions") for upgrade in ([dict], {1: 1})),
    ]:
        with pytest.raises(SchemaError, match=text):
            Table("row", Row, key="id", **options)


def test_only_a_plain_index_serves_the_expiry():
    for options, wanted in [({}, "own"), ({"unique": True}, "until"), ({"where": bool}, "until")]:
        schema = Table("row", Row, key="id", index=Index("until", name="own", **options), expires="until").schema
        assert schema.expiry_index == wanted
        assert not schema.indexes[wanted].is_unique


def test_text_indexes_collide_only_with_text_indexes_under_the_same_prefix():
    tables = [
        Table("tuples", Row, key="id", index=["a"]),
        Table("apart", Row, key="id", index=["a"], keys="text", prefix=b"p/"),
        Table("texts", Row, key="id", index=["a"], keys="text"),
        Table("texts", Row, key="id", index=["a"], keys="text"),
    ]
    with pytest.raises(SchemaError, match=f"of table '{tables[-1].name}'"):
        Table("other", Row, key="id", index=[("a", "b")], keys="text")


def test_a_schema_cannot_be_changed():
    schema = Table("row", Row, key="id", index=["a"]).schema
    for shared in (schema, schema.indexes["a"]):
        with pytest.raises(dataclasses.FrozenInstanceError):
            shared.name = "other"


def test_a_property_can_be_indexed_but_cannot_be_the_key():
    cls = type("Row", (Row,), {"sum": property(lambda row: row.a + row.b)})
    assert list(Table("row", cls, key="id", index=["sum"]).schema.indexes) == ["sum"]
    with pytest.raises(SchemaError, match="the key contains 'sum'"):
        Table("other", cls, key="sum")


@pytest.mark.parametrize("name", ["x.lower()", 'x["k"]'])
def test_a_field_whose_name_reads_like_an_expression_is_indexed_as_a_field(db, name):
    cls = pydantic.create_model("Odd", id=(int, ...), x=(str, "other"), **{name: (int, ...)})
    indexed = Table("odd", cls, key="id", index=[Index(Desc(name), name="odd")])
    indexed.put(db, cls(id=1, **{name: 5}))
    # A declaration without the index maintains it by its stored form.
    Table("odd", cls, key="id").put(db, cls(id=2, **{name: 7}))
    for table in (indexed, Table.reflect(db, "odd")):
        assert table.select(table.c[name] > 0).order_by(name).values("id").all(db) == [1, 2]
    assert not indexed.schema.indexes["odd"].has_expressions
