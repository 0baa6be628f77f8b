"""pyarrow's JSON reader gives what the codec gives, values and errors, or leaves the page to the codec."""

import dataclasses
import datetime
import decimal
import itertools
import json
import uuid
from typing import Annotated, Literal, NewType

import msgspec
import pydantic
import pytest
from hypothesis import HealthCheck, event, given, settings
from hypothesis import strategies as st

from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.formats.arrow.batches import BatchFormat
from pytikv.model.formats.arrow.columns import Columns
from tests.support.generated_classes import INTEGERS, MOMENTS, TEXTS, Colour, Level, Rights
from tests.support.table_parts import codec_of, field_names_of, inner_table
from tests.support.unstored_tables import put_unstored

numbers = itertools.count()
AWARE = MOMENTS.filter(lambda moment: moment.tzinfo)
TYPES = [
    (int, INTEGERS),
    (float, st.floats(allow_nan=False, allow_infinity=False)),
    (bool, st.booleans()),
    (str, TEXTS | st.sampled_from(['{"a":null}', ',"a":null'])),
    (datetime.datetime, AWARE),
    (datetime.date, st.dates()),
    (decimal.Decimal, st.decimals(-(10**9), 10**9, places=2)),
    (uuid.UUID, st.uuids()),
    (Colour, st.sampled_from(Colour)),
    (Level, st.sampled_from(Level)),
    (Rights, st.sampled_from(Rights)),
    (Literal["a", "b"], st.sampled_from("ab")),
    (list[int], st.lists(INTEGERS, max_size=2)),
    (list[str], st.lists(TEXTS, max_size=2)),
    (Annotated[int, msgspec.Meta(ge=1), pydantic.Field(ge=1)], st.integers(1, 2)),
]
ODD = [
    *(b"null", b"true", b"0", b"-0", b"7", b"1.0", b"1e2", b"1e999", b"NaN", b"01", b"9223372036854775808"),
    *(b"9007199254740993", b'"5"', b'"1e2"', b'"0.0000000001"', b'" 1"', b'"NaN"', b'"red"', b'"RED"', b'""'),
    *(b'"\xff"', b'"\\ud800"', b'"\t"', b"[]", b"[null]", b"[1.5]", b'["a",1]', b'{"a":null}', b'1,"a":2'),
    *(b'"20260304"', b'"2026-3-4"', b'"+026-03-04"', b'"2026-W10-3"'),
    *(b'"2026-02-30"', b'"0000-01-01"', b'"2026-03-04"', b'"2026-03-04\\n"', b'"2026-03-04T12:00:00"'),
    *(b'"2026-03-04 12:00Z"', b'"2026-03-04T24:00:00Z"', b'"2026-03-04T12:00:60Z"', b'"0001-01-01T00:00:00+01:00"'),
    *(b'"2026-03-04T12:00:00.1234567Z"', b'"2026-03-04T12:00:00.5-00:30"', b'"2026-02-30T12:00:00Z"'),
    *(b'"%s"' % text.encode() for text in (uuid.UUID(int=255).hex, str(uuid.UUID(int=255)).upper())),
]
"""Members as older releases and other programs may have stored them."""
REQUIRED = object()


def class_with(kind, fields):
    if kind == "pydantic":
        listed = {name: (hint, ... if default is REQUIRED else default) for name, hint, default in fields}
        return pydantic.create_model("Row", id=int, **listed)
    field = dataclasses.field if kind == "dataclass" else msgspec.field

    def options(default):
        return (
            {}
            if default is REQUIRED
            else {"default_factory": default.copy}
            if type(default) is list
            else {"default": default}
        )

    listed = [("id", int), *((name, hint, field(**options(default))) for name, hint, default in fields)]
    return (dataclasses.make_dataclass if kind == "dataclass" else msgspec.defstruct)("Row", listed, kw_only=True)


def is_decoded_alike(table, fields, bodies):
    """Return whether the reader took the page. If so, its batch must be that of the codec."""
    format, codec = BatchFormat(inner_table(table), fields, None), codec_of(table)
    values = [codec.head + body for body in bodies]
    batch = format.json_pages and format.json_pages.batch(values, None)
    if batch is not None:
        names = format.columns.read_fields
        rows = [codec.decode_one(value) if names is None else codec.decode_fields([value], names) for value in values]
        batch.validate(full=True)
        assert batch == format.columns.batch(rows), bodies
    return batch is not None


@pytest.mark.long
@pytest.mark.parametrize("kind", ["dataclass", "struct", "pydantic"])
def test_every_odd_member_in_every_type(kind):
    taken = 0
    for hint, _ in TYPES:
        table = Table(f"t{next(numbers)}", class_with(kind, [("a", hint | None, REQUIRED)]), key="id")
        decoder = BatchFormat(inner_table(table), None, None).json_pages
        for body in (b'{"id":1,"a":%s}' % member for member in ODD if decoder):
            if decoder.batch([codec_of(table).head + body], None) is not None:
                taken += is_decoded_alike(table, None, [body])
    assert taken > 50


@pytest.mark.long
@settings(max_examples=40, deadline=None, suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_generated_classes_and_pages(data):
    fields, strategies = [], {}
    for name in "abc"[: data.draw(st.integers(1, 3))]:
        hint, values = data.draw(st.sampled_from(TYPES))
        if data.draw(st.booleans()):
            hint, values = hint | None, st.none() | values
        fields.append((name, hint, data.draw(st.just(REQUIRED) | values)))
        strategies[name] = values.map(msgspec.json.encode)
    cls = class_with(data.draw(st.sampled_from(["dataclass", "struct", "pydantic"])), fields)
    rows = data.draw(st.lists(st.fixed_dictionaries(strategies), min_size=1, max_size=3))
    for row, name in data.draw(st.lists(st.tuples(st.sampled_from(rows), st.sampled_from("abz")), max_size=2)):
        row[name] = data.draw(st.none() | st.sampled_from(ODD))
    bodies = [
        b'{"id":1%s}' % b"".join(b',"%s":%s' % (name.encode(), held) for name, held in row.items() if held)
        for row in rows
    ]
    table = Table(f"t{next(numbers)}", cls, key="id")
    event(str(is_decoded_alike(table, data.draw(st.sampled_from([None, ["a"]])), bodies)))


@pytest.mark.parametrize("block_bytes", [1, 100, 1000])
def test_a_page_of_many_blocks_keeps_its_order_and_takes_rows_longer_than_a_block(monkeypatch, block_bytes):
    monkeypatch.setattr("pytikv.model.formats.arrow.json_pages._BLOCK_BYTES", block_bytes)
    fields = [("a", str | None, REQUIRED), ("b", list[int] | None, None)]
    table = Table("row", class_with("dataclass", fields), key="id")
    rows = [
        {"id": at, "a": "x" * (350 if at == 77 else at % 9) or None, "b": [at] * (at % 3) if 40 < at < 99 else None}
        for at in range(200)
    ]
    bodies = list(map(msgspec.json.encode, rows))
    assert is_decoded_alike(table, None, bodies)
    for at, bad in itertools.product((0, 100, 199), (b'{"id":1,"a":5}', b'{"id":1', b'{"id":1}')):
        assert not is_decoded_alike(table, None, [*bodies[:at], bad, *bodies[at + 1 :]])


def test_a_missing_member_is_not_taken_for_a_stored_null():
    table = Table("row", class_with("dataclass", [("a", int | None, 5)]), key="id")
    assert is_decoded_alike(table, None, [b'{"id":1,"a":null}', b'{"a":null,"id":2}'])
    for other in (b"1", b'{"a":null}', json.dumps(',"a":null').encode(), b'1,"z\\"a":null'):
        assert not is_decoded_alike(table, None, [b'{"id":1,"z":%s}' % other])


def test_bodies_that_are_not_one_object_each():
    table = Table("row", class_with("dataclass", []), key="id")
    for bodies in ([b'{"id":1}{"id":2}'], [b'{"id":1'], [b""], [b'{"id":1}x'], [b'{"id":1}{"id":2}', b'{"id":']):
        assert not is_decoded_alike(table, None, bodies)


# --- through the store ------------------------------------------------------------------------------------------------


@dataclasses.dataclass
class Old:
    id: int
    name: str


@dataclasses.dataclass
class New:
    id: int
    name: str = ""
    title: str | None = "none"
    until: datetime.datetime | None = None


@dataclasses.dataclass
class Renamed:
    id: int
    title: str


@dataclasses.dataclass
class Shouting(Old):
    def __post_init__(self):
        self.name = self.name.upper()


class Loud:
    def __get__(self, row, cls):
        return "" if row is None else row.held.upper()

    def __set__(self, row, value):
        row.held = value


@dataclasses.dataclass
class Described:
    id: int
    name: str = Loud()


class Validated(pydantic.BaseModel):
    id: int
    name: Annotated[str, pydantic.AfterValidator(str.upper)]


class Configured(pydantic.BaseModel, str_to_upper=True):
    id: int
    name: str


def values_of(table, snapshot):
    return [{name: getattr(row, name) for name in field_names_of(table)} for row in table.select().iter(snapshot)]


@pytest.mark.parametrize(
    ("cls", "both", "options"),
    [
        (New, {}, {}),
        (New, {}, {"version": 2, "upgrade": {0: lambda row: row | {"name": "upgraded"}}}),
        (Renamed, {}, {"renamed": {"name": "title"}}),
        (New, {"groups": {"apart": ["name"]}}, {}),
        (New, {"codec": "msgpack"}, {}),
        (New, {"compress": True}, {}),
        (New, {"keys": "text"}, {}),
        (Shouting, {}, {}),
        (Described, {}, {}),
        (Validated, {}, {}),
        (Configured, {}, {}),
    ],
)
def test_old_rows_have_the_values_of_a_query(db, cls, both, options):
    put_unstored(db, Table("row", Old, key="id", **both), *[Old(at, "old" * at) for at in range(0, 60, 5)])
    table = Table("row", cls, key="id", **both, **options)
    names = list(field_names_of(table))
    rows = [cls(id=at, **{names[1]: "NEW"}) for at in range(60, 68)]
    if "upgrade" in options:
        put_unstored(db, table, *rows)
    else:
        table.put_many(db, rows)
    snapshot = db.snapshot()
    assert table.select().arrow(snapshot).read_all().to_pylist() == values_of(table, snapshot)
    for fields in ([names[1]], names[::-1]):
        assert table.select().only(*fields).arrow(snapshot).read_all().to_pylist() == table.select().only(*fields).all(
            snapshot
        )


def test_with_groups_a_missing_member_is_left_to_the_codec():
    table = Table("row", New, key="id", groups={"apart": ["name"]})
    assert is_decoded_alike(table, ["until"], [b'{"id":1,"until":null}'])
    assert not is_decoded_alike(table, ["until"], [b'{"id":1}'])


def test_a_stored_row_that_does_not_fit_is_the_error_of_a_query(db):
    put_unstored(db, Table("row", Old, key="id"), Old(7, "a"))
    with pytest.raises(RowError, match="the row with the key 7"):
        Table("row", Renamed, key="id").select().arrow(db.snapshot()).read_all()


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_expired_rows_are_hidden_in_streams_and_exports(db, tmp_path, codec):
    table = Table("row", New, key="id", expires="until", codec=codec)
    times = [datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2001, 3001)]
    db.run(table.put_many, [*(New(at, until=times[0]) for at in range(100)), New(100), New(101, until=times[1])])
    assert table.select().only("id").arrow(db.snapshot()).read_all().to_pydict() == {"id": [100, 101]}
    assert table.select().only("id").limit(1).arrow(db.snapshot()).read_all().to_pydict() == {"id": [100]}
    for name in ("a.parquet", "a.csv"):
        assert export(db, table, tmp_path / name).rows == 2
        assert load(db, Table("copy", New, key="id"), tmp_path / name).rows == 2


def test_current_rows_are_decoded_without_records(db, monkeypatch):
    table = Table("row", New, key="id", expires="until", version=65, shards=2)
    db.run(table.put_many, [New(at, "é\n", None) for at in range(100)])
    monkeypatch.setattr(Columns, "batch", None)
    rows = values_of(table, db.snapshot())
    for limit in (None, 0, 1, 33, 101):
        assert table.select().limit(limit).arrow(db.snapshot()).read_all().to_pylist() == rows[:limit]


def test_the_reader_takes_the_usual_forms_up_to_their_limits():
    positive = NewType("positive", Annotated[int, msgspec.Meta(ge=1)])
    for hint, kind, taken, left in [
        (datetime.date, None, "0001-01-01", "0000-12-31"),
        (datetime.datetime, "timestamp[us]", "2026-03-04T12:00:00", "2026-03-04T12:00:00Z"),
        (decimal.Decimal, "decimal(3,1)", "-99.9", "100"),
        (decimal.Decimal, "decimal(3,0)", "999", "1.5"),
        (decimal.Decimal, "decimal(1,1)", None, "0.5"),
        (int, "decimal(3,0)", None, 1),
        (Literal[2**63 - 1], None, 2**63 - 1, 1),
        (Literal[1, 2**63], None, None, 1),
        (list[int], None, [1], [None]),
        (set[int], None, None, [1, 1]),
        (positive, None, None, 0),
    ]:
        table = Table(f"t{next(numbers)}", class_with("pydantic", [("a", hint, REQUIRED)]), key="id")
        decoder = BatchFormat(inner_table(table), None, kind and {"a": kind}).json_pages
        assert (decoder is None) == (taken is None), hint
        for member in (taken, left) if decoder else ():
            batch = decoder.batch([codec_of(table).head + msgspec.json.encode({"id": 1, "a": member})], None)
            assert (batch is None) == (member is left), member


def test_only_the_codec_can_check_the_tag_of_a_whole_record():
    table = Table("row", msgspec.defstruct("Row", [("id", int)], tag=True), key="id")
    assert not is_decoded_alike(table, None, [b'{"type":"Other","id":1}'])
    assert is_decoded_alike(table, ["id"], [b'{"type":"Row","id":1}'])


def test_the_reader_takes_a_null_only_if_it_surely_means_none():
    for hint, default, bodies, is_taken in [
        (int | None, REQUIRED, ['{"é":null,"id":1}', '{"id":2,"é":null}', '{"id":3,"é":1}'], True),
        (int | None, None, ['{"id":1}'], True),
        (int | None, 5, ['{"id":1}', '{"id":2,"é":null}'], False),
        (int | None, 5, ['{"id":1,"other":{"é":null}}'], False),
        (int, REQUIRED, ['{"id":1,"é":null}'], False),
    ]:
        table = Table("row", class_with("struct", [("é", hint, default)]), key="id")
        assert is_decoded_alike(table, None, [body.encode() for body in bodies]) == is_taken, bodies


def test_the_reader_serves_only_json_values_that_have_all_wanted_fields():
    cls = class_with("struct", [("a", int, 0)])
    for options, fields, is_served in [
        ({"keys": "text"}, None, True),
        ({"version": 300}, None, True),
        ({"groups": {"g": ["a"]}}, ["id"], True),
        ({"groups": {"g": ["a"]}}, None, False),
        ({"codec": "msgpack"}, None, False),
        ({"renamed": {"b": "a"}}, None, False),
    ]:
        table = Table(f"t{next(numbers)}", cls, key="id", **options)
        assert is_decoded_alike(table, fields, [b'{"id":1,"a":2}']) == is_served, options


def test_the_reader_drops_a_row_at_the_moment_when_it_expires():
    table = Table("row", class_with("struct", [("at", datetime.datetime | None, None)]), key="id", expires="at")
    now = datetime.datetime(2026, 3, 4, tzinfo=datetime.UTC)
    rows = [table.cls(id=id, at=at) for id, at in enumerate([now, now.replace(microsecond=1), None])]
    batch = BatchFormat(inner_table(table), ["id"], None).json_pages.batch(list(map(codec_of(table).encode, rows)), now)
    assert batch.to_pydict() == {"id": [1, 2]}
