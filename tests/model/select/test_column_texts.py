"""A column's own name, text or method never takes the place of the value in a row."""

import copy
import dataclasses
import enum
import logging
import pickle
import warnings
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

from pytikv.errors import WrongType
from pytikv.model import Desc, RowError, Table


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
HIDDEN = [
    (lambda c: c.author.name, r"c.author\['name'\]"),
    (lambda c: c.author.contains, r"c.author\['contains'\]"),
    (lambda c: c.state.name, "give Post a property"),
]


@pytest.mark.parametrize(("hidden", "advice"), HIDDEN)
def test_an_attribute_that_hides_a_nested_value_is_refused(db, posts, hidden, advice):
    value, every = hidden(posts.c), posts.select().allow_scan()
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
        with pytest.raises(RowError, match=advice):
            use()
    assert posts.get(db, 1) == Post(1)


@pytest.mark.long(after=4, on_tikv=True)
@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
@pytest.mark.parametrize(
    "changes",
    [
        lambda c: {"text": f"old.{c.text}"},
        lambda c: {"text": f"deleted_{c.text}"},
        lambda c: {"text": f"{c.text}_old"},
        lambda c: {"text": f"1{c.text}2"},
        lambda c: {"text": f"旧{c.text}号"},
        lambda c: {"text": str(c.id)},
        lambda c: {"text": "post-" + format(c.id)},
        lambda c: {"text": f"{c.id:>9}"},
        lambda c: {"text": c.text + str(c.id)},
        lambda c: {"text": "post-" + str(c.id)},
        lambda c: {"text": "old-%s" % c.text},  # noqa: UP031 (this form is the case)
        lambda c: {"text": str(c.text).lower()},
        lambda c: {"text": f"{c.text}".replace("old", "new").strip()[:50]},
        lambda c: {"text": f"{2 * c.id}"},
        lambda c: {"tags": [{"deep": (f"{c.id}!",)}]},
        lambda c: {"text": "%s!" % (c.id + 1)},
        lambda c: {"text": c.text + f"-{c.id}"},
        lambda c: {"tags": [f"{c.author['name']}"]},
    ],
)
def test_a_formatted_column_warns_before_the_write(db, posts, write, changes):
    with warnings.catch_warnings(action="error"), pytest.raises(UserWarning, match=r"join texts with \+"):
        write(posts, db, lambda: changes(posts.c))
    assert posts.get(db, 1) == Post(1)


def test_names_and_texts_of_columns_serve_as_before(db, posts):
    c = posts.c
    assert {type(column.name) for column in c} == {str}
    names = [c[column.name].name for column in c]
    assert names == copy.deepcopy(names) == pickle.loads(pickle.dumps(names)) == list(vars(Post(1)))
    assert posts.get(db, 1, fields=names) == vars(Post(1))
    assert (str(c.id), f"{c.author}", f"{c.author.name:>7}") == ("c.id", "c.author", " author")
    assert posts.update(db, 1, **{c.author.name: Author("Alan")}, text="an author").text == "an author"
    with pytest.warns(UserWarning, match="is only its name"):
        changed = posts.update(db, 1, text=f"sorted by {c.id} and {c.text}", tags=["a", f"{c.id}"])
    assert posts.get(db, 1) == changed
    assert (changed.text, changed.tags) == ("sorted by c.id and c.text", ["a", "c.id"])
    with pytest.raises(RowError, match="the name of the column itself"):
        posts.update(db, 1, text=c.author.name)
    assert posts.update(db, 1, text=c.id.name).text == "id"
    assert posts.update(db, 1, text="by " + c.author["name"]).text == "by Alan"


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_only_a_formatted_column_as_a_whole_word_gives_a_warning(db, posts, write):
    other = Table("other", Post, key="id")
    write(posts, db, lambda: {"text": f"{posts.c.text!r} and {other.c.text}"})
    with ThreadPoolExecutor(1) as other_thread:
        formatted = other_thread.submit("by {}".format, posts.c.text).result()
    for text in ["eric.text@example.org", "c.texts", "éc.text", "\x7fc.id", f"by {posts.c.tags!r}"]:
        write(posts, db, lambda text=text: {"text": text})
        assert posts.get(db, 1).text == text
        with pytest.warns(UserWarning, match="field 'text' of table 'post'"):
            write(posts, db, lambda: {"text": formatted})
        assert posts.get(db, 1).text == "by c.text"


@pytest.mark.parametrize("spell", [str, format, "{}".format, lambda column: f"{column}"])
def test_the_text_of_a_column_serves_as_a_key_a_name_and_a_label(db, posts, spell):
    text = spell(posts.c.text)
    assert (type(text), text) == (str, "c.text")
    posts.put(db, Post(2, text=f"by {text}", tags=[text]))
    assert posts.select(text="by c.text").allow_scan().all(db) == [Post(2, text="by c.text", tags=["c.text"])]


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


def test_the_lower_case_of_a_column_name_is_not_compared_in_silence(new_prefix):
    c = Table("lowered", Post, key="id", prefix=new_prefix()).c
    assert repr(c.text.lower() == "author") == "c.text.lower() == 'author'"
    for compare in [
        lambda: c.text.lower() == c.author.name.lower(),
        lambda: c.author.name.casefold() != c.text.casefold(),
        lambda: c.text.lower().contains(c.author.name.lower()),
    ]:
        with pytest.warns(UserWarning, match=r"c.author\['name'\]") as caught:
            compare()
        assert caught[0].filename == __file__
    assert repr((c.text == "author") & (c.text.lower() == c.author["name"].lower()))


def test_a_comparison_that_python_has_answered_says_what_to_write(posts):
    for condition in posts.c.author.name.lower() == "ada", posts.c.text is not None:
        with pytest.raises(WrongType, match=r"== None.*\['name'\]"):
            posts.select(condition)
