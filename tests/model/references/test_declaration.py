"""What `refs=` accepts, and what it refuses."""

import dataclasses
import datetime
import decimal
import pickle

import pytest

from pytikv.model import Index, Ref, SchemaError, Table


@dataclasses.dataclass
class Row:
    id: int
    number: int = 0
    maybe: int | None = None
    text: str = ""
    real: float = 0.0
    price: decimal.Decimal = decimal.Decimal(0)
    either: int | str = 0
    tags: tuple[str, ...] = ()
    until: datetime.datetime | None = None


@pytest.fixture
def table(request):
    return lambda name, **options: Table(name, Row, prefix=request.node.name.encode(), **{"key": "id", **options})


@pytest.mark.parametrize(
    ("parent", "child", "fields", "message"),
    [
        ({}, {}, "number", r"add index=\['number'\]"),
        ({}, {"index": [("text", "number")]}, "number", "add index"),
        ({}, {"index": [Index("number", where=bool)]}, "number", "add index"),
        ({}, {"index": [Index("number", "tags", each="tags")]}, "number", "add index"),
        ({"key": ("id", "text")}, {}, ("id", "text"), r"add index=\[\('id', 'text'\)\]"),
        ({}, {}, "nothing", "must consist of fields of Row"),
        ({}, {}, (), "must consist of fields of Row"),
        ({}, {"keys": "text"}, "id", "text keys"),
        ({"keys": "text"}, {}, "id", "text keys"),
        ({"expires": "until"}, {}, "id", "its rows expire"),
        ({"key": ("id", "text")}, {}, "id", "one field for each part"),
        ({"key": "text"}, {}, "id", "same type in 'id' as in 'text'"),
        ({}, {"key": "either"}, "either", "same type"),
        *[({"key": name}, {"key": name}, name, "single type") for name in ("real", "price", "either", "tags")],
    ],
)
@pytest.mark.parametrize("is_named", [False, True])
def test_a_reference_that_cannot_be_kept_is_refused(table, parent, child, fields, message, is_named):
    def declare():
        if is_named:
            return table("child", refs={fields: Ref("parent")}, **child), table("parent", **parent)
        return table("child", refs={fields: Ref(table("parent", **parent))}, **child)

    with pytest.raises(SchemaError, match=message):
        declare()


@pytest.mark.parametrize(("field", "options"), [("number", {"index": ["number"]}), ("maybe", {"key": "maybe"})])
def test_set_null_needs_a_field_that_it_can_set(table, field, options):
    with pytest.raises(SchemaError, match="may be None and is not part of the key"):
        table("child", refs={field: Ref(table("parent"), on_delete="set_null")}, **options)


def test_arguments_of_the_wrong_kind_are_named(table):
    parent = table("parent")
    with pytest.raises(SchemaError, match="must be a Ref"):
        table("child", refs={"id": parent})
    with pytest.raises(SchemaError, match="refs must be a dict"):
        table("child", refs=[Ref(parent)])
    with pytest.raises(SchemaError, match="declared twice"):
        table("child", refs={"id": Ref(parent), ("id",): Ref(parent)})
    with pytest.raises(SchemaError, match="Ref needs a table"):
        Ref(Row)
    with pytest.raises(SchemaError, match="not 'CASCADE'"):
        Ref(parent, on_delete="CASCADE")


def test_a_name_is_this_table_or_an_earlier_or_a_later_one(table):
    earlier = table("earlier")
    refs = {"id": Ref("earlier"), "number": Ref("later"), "maybe": Ref("child")}
    child = table("child", index=["number", "maybe"], refs=refs)
    with pytest.raises(SchemaError, match="'later', which this process has not declared"):
        list(child.references.outgoing)
    later = table("later")
    assert [one.parent for one in child.references.outgoing] == [earlier, later, child]


def test_a_pickled_table_brings_its_parents(table):
    child = table("child", index=["maybe"], refs={"id": Ref(table("parent"), "cascade"), "maybe": Ref("child")})
    copy = pickle.loads(pickle.dumps(child))
    assert [one.link for one in copy.references.outgoing] == [one.link for one in child.references.outgoing]
