"""A column's own name, text or method never takes the place of the value in a row."""

import dataclasses
import enum
import logging
import typing

import msgspec
import pydantic
import pytest

from pytikv.errors import WrongType
from pytikv.model import Column, Desc, RowError, Table, columns


class State(enum.Enum):
    OPEN = 1


@dataclasses.dataclass(frozen=True)
class Author:
    name: str = "Ada"
    contains: str = "x"


@dataclasses.dataclass
class Post:
    id: int
    author: Author = Author()
    state: State = State.OPEN
    text: str = ""
    tags: list[str] = dataclasses.field(default_factory=list)

    @property
    def size(self) -> int:
        return len(self.text)


@pytest.fixture
def posts(db, new_prefix):
    table = Table("post", Post, key="id", prefix=new_prefix())
    table.put(db, Post(1))
    return table


WRITES = {
    "select": lambda t, db, changes: t.select(id=1).update(db, **changes()),
    "by key, with a formula": lambda t, db, changes: t.update(db, 1, id=t.c.id, **changes()),
    "backfill": lambda t, db, changes: t.select().backfill(db, lambda _: changes()),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_nested_field_wins_over_an_attribute_of_its_column(db, posts, write):
    c = posts.c
    write(posts, db, lambda: {"text": "by " + c.author.name + c.author.contains})
    assert posts.get(db, 1).text == "by Adax"
    assert posts.select(c.author.name.lower() == "ada").allow_scan().count(db) == 1


@pytest.mark.parametrize("name", [name for name in dir(Column) if not name.startswith("_")])
def test_every_attribute_of_a_column_gives_way_at_any_depth(name):
    inner = dataclasses.make_dataclass("Inner", [(name, int)])
    middle = dataclasses.make_dataclass("Middle", [("inner", inner | None)])
    c = columns(dataclasses.make_dataclass("Outer", [("inner", inner), ("middle", middle)]))
    assert repr(getattr(c.inner, name) == 1) == f"c.inner.{name} == 1"
    assert repr(getattr(c.middle.inner, name) == 1) == f"c.middle.inner.{name} == 1"
    assert c.middle.name == "middle"


def test_the_name_of_an_enum_column_is_ambiguous(posts):
    with pytest.raises(RowError, match=r"give Post a property.*write 'state'"):
        posts.c.state.name  # noqa: B018 (the access raises)


@pytest.mark.parametrize("hint", [dict[str, str], typing.Any])
def test_the_name_of_a_column_with_items_is_ambiguous(hint):
    c = columns(dataclasses.make_dataclass("Doc", [("meta", hint)]))
    with pytest.raises(RowError, match=r"write c\.meta\['name'\]"):
        c.meta.name  # noqa: B018 (the access raises)
    assert [column.name for column in c] == ["meta"]


def test_the_name_of_a_model_with_extra_fields_is_ambiguous():
    class Meta(pydantic.BaseModel, extra="allow"):
        pass

    with pytest.raises(RowError, match="is ambiguous"):
        columns(dataclasses.make_dataclass("Doc", [("meta", Meta)])).meta.name  # noqa: B018 (the access raises)


def test_a_method_that_was_not_called_cannot_be_formatted(posts):
    with pytest.raises(WrongType):
        format(posts.c.text.lower)


def test_a_method_of_a_column_is_no_value(db, posts):
    value, every = posts.c.text.contains, posts.select().allow_scan()
    uses = [
        *(lambda write=write: write(posts, db, lambda: {"text": value}) for write in WRITES.values()),
        lambda: every.update(db, text=posts.c.text + value),
        lambda: every.where(text=value),
        lambda: every.where(posts.c.text.startswith(value)),
        lambda: every.values(value),
        lambda: every.only("id", value),
        lambda: every.order_by(Desc(value)),
        lambda: every.count_by(db, value),
    ]
    for use in uses:
        with pytest.raises(RowError, match="is a method of the column"):
            use()
    assert posts.get(db, 1) == Post(1)


@pytest.mark.parametrize("spell", [str, format, "old-{}".format, "{:>9}".format, "old-%s".__mod__])
def test_a_column_or_formula_cannot_be_formatted(posts, spell):
    for operand in (posts.c.text, posts.c.author, posts.c.author.name, posts.c.id + 1):
        with pytest.raises(WrongType, match=r"join strings with \+"):
            spell(operand)


def test_names_of_columns_and_texts_like_them_are_ordinary_texts(db, posts):
    names = [column.name for column in posts.c]
    assert names == list(vars(Post(1)))
    assert posts.update(db, 1, text=posts.c.id.name, tags=["c.text", repr(posts.c.id)]).tags == ["c.text", "c.id"]


def test_repr_gives_logs_and_encoders_the_plain_text(posts, caplog):
    logging.getLogger("program").warning("sorted by %r and %r", posts.c.text, posts.c.author["name"])
    assert caplog.messages == ["sorted by c.text and c.author['name']"]
    assert msgspec.json.encode([repr(posts.c.text)]) == b'["c.text"]'


def test_a_nested_value_or_property_is_not_called_a_missing_field(db, posts):
    every, nested = posts.select(), posts.c.author["name"]
    for use in (every.order_by, every.values, every.only, lambda field: every.count_by(db, field)):
        with pytest.raises(RowError, match="is a nested value"):
            use(nested)
    with pytest.raises(RowError, match="is a property"):
        every.values(posts.c.size)


def test_a_column_of_an_inherited_field_serves_for_all_tables_of_the_family(db, new_prefix):
    classes = [Post, *(dataclasses.make_dataclass(name, [("year", int, 0)], bases=(Post,)) for name in "AB")]
    tables = [Table(cls.__name__, cls, key="id", prefix=new_prefix()) for cls in classes]
    for table in tables:
        table.put_many(db, [table.cls(1, text="a"), table.cls(2, text="b")])
        for c in [other.c for other in tables]:
            query = table.select().allow_scan()
            assert query.order_by(Desc(c.id)).values(c.text).all(db) == ["b", "a"]
            assert query.only(c.id).all(db) == [{"id": 1}, {"id": 2}]
            assert query.count_by(db, c.size) == {1: 2}


def test_a_comparison_that_python_has_answered_says_what_to_write(posts):
    with pytest.raises(WrongType, match="== None"):
        posts.select(posts.c.text is not None)
