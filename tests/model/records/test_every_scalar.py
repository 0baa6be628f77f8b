"""Each entry of the table of scalars goes through every codec, index, condition and file format."""

import csv
import dataclasses
import operator
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import msgspec
import pyarrow as pa
import pydantic
import pytest

from pytikv.codec import tuples
from pytikv.codec.fixed_parts import FIXED_PARTS
from pytikv.model import Desc, Index, SchemaError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.formats.conversion.record_converter import RecordConverter
from pytikv.model.records.scalars import SCALARS
from tests.support.table_parts import record_access_of
from tests.support.workbooks import write_workbook

VALUES = {
    "bool": [False, True],
    "int": [-(2**62), 9, 10],
    "float": [-1.5, 0.1, 1e300],
    "str": ["NULL", 'a,"b"', "é"],
    "bytes": [b"\0", b"\0\xff", b"\xff"],
    "UUID": [UUID(int=1), UUID(int=0xA << 100), UUID(int=2**128 - 1)],
    "Decimal": [Decimal("-10.5"), Decimal("0.000000001"), Decimal("12345678901234567890.1")],
    "datetime": [datetime(year, 12, 31, 23, 59, 59, 1, UTC) for year in (1969, 2026, 2600)],
    "date": [date(1, 1, 1), date(1969, 12, 31), date(9999, 12, 31)],
    "time": [time(0), time(9, 30), time(23, 59, 59, 999_999)],
    "timedelta": [timedelta(days=-1), timedelta(microseconds=1), timedelta(days=400)],
}
"""Ascending values of each type. A new type needs a line here."""

KINDS = {
    "dataclass": lambda fields: dataclasses.make_dataclass("Row", fields),
    "struct": lambda fields: msgspec.defstruct("Row", fields),
    "pydantic": lambda fields: pydantic.create_model("Row", **{name: (hint, ...) for name, hint in fields}),
}
COMPARISONS = (operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge)

pytestmark = pytest.mark.parametrize("scalar", SCALARS, ids=lambda scalar: scalar.name)


def rows_of(scalar, kind="dataclass"):
    """Return a class that has the type alone, as an option and in a list, and a record for each value."""
    hint = scalar.cls
    cls = KINDS[kind]([("id", int), ("value", hint), ("maybe", hint | None), ("many", list[hint])])
    values = enumerate(VALUES[scalar.name])
    return cls, [cls(id=at, value=value, maybe=value if at else None, many=[value]) for at, value in values]


def assert_conditions(db, table, rows, *, scan=False):
    select = table.select().allow_scan() if scan else table.select()
    for value in (row.value for row in rows):
        for compare in COMPARISONS:
            found = select.where(compare(table.c.value, value)).all(db)
            assert {row.id for row in found} == {row.id for row in rows if compare(row.value, value)}, (compare, value)
    assert select.where(table.c.value.in_([rows[0].value, rows[-1].value])).count(db) == 2


def test_the_entry_is_consistent(scalar):
    assert [one for one in SCALARS if one.name == scalar.name] == [scalar]
    assert [one for one in SCALARS if one.schema == scalar.schema] == [scalar]
    assert next(one for one in SCALARS if issubclass(scalar.cls, one.cls)) is scalar
    assert VALUES[scalar.name] == sorted(VALUES[scalar.name])
    part = FIXED_PARTS.get(scalar.cls)
    for value in VALUES[scalar.name] if part else ():
        key = tuples.encode([value])
        assert (key[0], len(key)) == (part.code, 1 + part.size)


def test_every_codec_and_kind_of_class(scalar, db):
    for kind in KINDS:
        cls, rows = rows_of(scalar, kind)
        for codec in ("json", "msgpack"):
            table = Table(f"{kind}-{codec}", cls, key="id", codec=codec)
            table.put_many(db, rows)
            found = table.select().all(db)
            assert found == rows
            assert {type(row.value) for row in found} == {scalar.cls}
        description = table.description
        assert description.type_text(description.fields["many"].schema) == f"list[{scalar.name}]"


def test_conditions_without_an_index(scalar, db):
    cls, rows = rows_of(scalar)
    table = Table("row", cls, key="id")
    table.put_many(db, rows)
    assert_conditions(db, table, rows, scan=True)
    assert table.select(table.c.many.contains(rows[1].value)).allow_scan().all(db) == [rows[1]]


def test_every_key_and_index(scalar, db):
    cls, rows = rows_of(scalar)
    declarations = {
        "key": {"key": "value"},
        "descending": {"key": Desc("value"), "shards": 2},
        "unique": {"key": "id", "unique": ["value", "maybe"]},
        "covering": {"key": "id", "index": [Index(Desc("value"), covering=["maybe"]), Index("many", each="many")]},
    }
    for name, declaration in declarations.items():
        if not scalar.key_name:
            with pytest.raises(SchemaError, match="keys cannot hold"):
                Table(name, cls, **declaration)
            continue
        table = Table(name, cls, **declaration)
        table.put_many(db, rows)
        assert_conditions(db, table, rows, scan=True)
        assert table.select(table.c.value >= rows[0].value).order_by("value").all(db) == rows
        assert table.check(db).is_sound
    if scalar.key_name:
        assert table.select(table.c.many.contains(rows[1].value)).all(db) == [rows[1]]
        covered = table.select(value=rows[1].value).only("value", "maybe").iter(db)
        assert repr(list(covered)) == repr([{"value": rows[1].value, "maybe": rows[1].value}])


def test_text_keys(scalar, db):
    cls, rows = rows_of(scalar)
    if scalar.text_key is None:
        with pytest.raises(SchemaError, match="cannot contain"):
            Table("row", cls, key="value", keys="text")
        return
    table = Table("row", cls, key="value", index=["maybe"], keys="text")
    table.put_many(db, rows)
    assert_conditions(db, table, rows, scan=True)
    assert table.select(maybe=rows[1].value).all(db) == [rows[1]]
    if scalar.text_key.is_sorted:
        assert table.select(table.c.value >= rows[1].value).all(db) == rows[1:]


@pytest.mark.long(on_tikv=True)
def test_every_file_format(scalar, db, tmp_path):
    cls, rows = rows_of(scalar)
    table = Table("row", cls, key="id")
    table.put_many(db, rows)
    sources = {name: tmp_path / f"rows.{name}" for name in ("csv", "jsonl", "parquet")}
    for path in sources.values():
        export(db, table, path)
    export(db, table, tmp_path / "cells.csv", spreadsheet=False)
    with (tmp_path / "cells.csv").open(encoding="utf-8", newline="") as file:
        cells = list(csv.reader(file))
    # All cells are texts, so the kind of workbook does not affect how a type is read.
    suffix = ("xlsx", "xls", "ods")[SCALARS.index(scalar) % 3]
    sources[suffix] = tmp_path / f"rows.{suffix}"
    write_workbook(sources[suffix], cells)
    sources["arrow"] = pa.table(table.select().arrow(db))
    for name, source in sources.items():
        copy = Table(name, cls, key="id")
        load(db, copy, source)
        assert copy.select().all(db) == rows, name


def test_the_words_of_a_command_line(scalar):
    cls, rows = rows_of(scalar)
    texts = RecordConverter(record_access_of(Table("row", cls, key="id")), null="")
    for row in rows:
        _, value, _, many = texts.to_cells(row)
        assert (texts.value("value", value), texts.value("many", many)) == (row.value, row.many)
        assert texts.element("many", value) == row.value
