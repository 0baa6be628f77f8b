"""A load with plain rows stores and reports exactly what it would without them."""

import dataclasses
import datetime
import decimal
import json
import random
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

import pytikv
from pytikv.errors import IncompleteWrite
from pytikv.model import Desc, Index, Table
from pytikv.model.bulk import load
from pytikv.model.formats.sources.arrow_input import arrow_values
from pytikv.model.storage.key_columns import key_columns, key_fields
from pytikv.model.transfer.load import loader
from pytikv.model.transfer.load.plain_rows import PlainRows
from tests.support.load_reports import load_report
from tests.support.table_parts import codec_of, key_ranges_of, layout_of, record_access_of

FAR = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)


@dataclasses.dataclass
class Row:
    id: int
    name: str | None = None
    price: decimal.Decimal | None = None
    weight: float = 0.0
    until: datetime.datetime | None = None


DECLARATIONS: list[dict[str, Any]] = [
    {"key": "id"},
    {"key": "id", "unique": ["name"], "index": ["weight"], "expires": "until"},
    {"key": ("name", "id"), "unique": [("price", "until")], "index": [(Desc("weight"), "name")], "shards": 3},
    {"key": Desc("id"), "unique": [Desc("name")], "index": ["price"], "shards": 2},
]
ROWS = st.builds(
    Row,
    st.integers(),
    st.none() | st.text("aß\0\n", max_size=3),
    st.none() | st.decimals(allow_nan=False),
    st.floats(allow_nan=False) | st.integers(-5, 5),
    st.none() | st.datetimes(timezones=st.just(datetime.UTC)),
)
TABLES = [Table(f"plain{number}", Row, **declaration) for number, declaration in enumerate(DECLARATIONS)]


@pytest.mark.long
@given(st.sampled_from(TABLES), st.lists(ROWS, min_size=1, max_size=6))
def test_the_columns_of_keys_are_those_of_each_row(table, records) -> None:
    layout, fields = layout_of(table), key_fields(layout_of(table))
    picked = map(record_access_of(table).key_picker(fields), records)
    found = key_columns(
        layout,
        dict(zip(fields, zip(*picked, strict=True), strict=True)),
    )
    for at, record in enumerate(records):
        key = layout.key_of(record)
        encoded = layout.encoded_key(key)
        entries = [one for entry in layout.entries(record, encoded, key) for one in (entry.key, entry.value)]
        assert (found.row_keys[at], found.unsharded_keys[at]) == (
            layout.row_key(encoded),
            layout.unsharded_key(encoded),
        )
        assert [column[at] for column in found.entries] == entries


def troubled_rows(seed: int) -> list[Any]:
    """Return rows of which a few repeat a key or a unique value, have expired, or cannot be stored."""
    rng = random.Random(seed)
    troubles = [
        {"id": 70},
        {"name": "n5"},
        {"name": None},
        {"name": "x" * 70_000},
        {"weight": "heavy"},
        {"until": datetime.datetime(2100, 1, 1)},
        {"until": datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)},
    ]
    rows = [Row(n, f"n{n}", decimal.Decimal(n), n / 7, FAR) for n in range(300)]
    for trouble in troubles:
        at = rng.randrange(100, 300)
        rows[at] = dataclasses.replace(rows[at], **trouble)
    return rows


def outcome(table: Table[Row], rows: Any, **options: Any) -> Any:
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        load(db, table, [Row(250, "old", until=FAR)])
        report = load_report(db, table, rows, keep_last=True, max_bytes=8000, **options)
        snapshot = db.snapshot()
        pairs = [list(snapshot.scan(*span)) for span in key_ranges_of(table)]
        notes = [note for _, note in snapshot.scan_prefix(layout_of(table).sweep_key("until"))]
        return pairs, notes, report.errors, report.acknowledged, report.is_complete, report.duplicates


@pytest.fixture
def plain(monkeypatch) -> list[int]:
    """The numbers of rows in the transactions with plain rows."""
    counts, insertions = [], PlainRows.insertions

    def counted(self, txn, rows):
        counts.append(len(rows))
        return insertions(self, txn, rows)

    monkeypatch.setattr(PlainRows, "insertions", counted)
    return counts


@pytest.mark.parametrize("max_errors", [1, 100])
@pytest.mark.parametrize("number", range(len(DECLARATIONS)))
def test_plain_rows_change_nothing_about_a_load(number, max_errors, plain, monkeypatch) -> None:
    # The two ways end their waves at other rows, so the store must refuse no row of a load that stops.
    rows = [row for row in troubled_rows(number) if max_errors > 1 or (row.id != 70 and row.name != "n5")]
    quick = outcome(TABLES[number], rows, max_errors=max_errors)
    assert sum(plain) > 30
    monkeypatch.setattr(loader, "PLAIN_WAVE_ROWS", 10**6)
    assert quick == outcome(TABLES[number], rows, max_errors=max_errors)


@pytest.mark.parametrize("max_errors", [1, 100])
@pytest.mark.parametrize("end", ["", "{"])
def test_rows_of_a_file_are_checked_in_runs_as_they_are_one_by_one(tmp_path, max_errors, end, plain, monkeypatch):
    odd = {
        130: {"weight": "heavy"},
        170: {"until": "2100-01-01T00:00:00+02:00"},
        210: {"weight": "NaN"},
        250: {"name": "x" * 70_000},
        290: {"until": "2100-01-01T00:00:00"},
    }
    rows = [json.dumps({"id": number, "name": f"n{number}"} | odd.get(number, {})) for number in range(400)]
    # A syntax error in an array ends the reading.
    (path := tmp_path / "rows.json").write_text("[" + ",\n".join(rows) + end + "]")
    quick = outcome(TABLES[1], path, max_errors=max_errors)
    assert sum(plain) > 30
    monkeypatch.setattr(loader, "PLAIN_WAVE_ROWS", 10**6)
    assert quick == outcome(TABLES[1], path, max_errors=max_errors)


@pytest.mark.long
@given(st.lists(ROWS | st.builds(Row, st.booleans() | st.integers(), weight=st.floats()), min_size=1, max_size=3))
def test_records_are_encoded_together_only_as_they_are_alone(records) -> None:
    codec = codec_of(TABLES[0])
    if (values := codec.encode_all(records)) is not None:
        assert values == [codec.encode(codec.check_for_write(record)[0]) for record in records]


@pytest.mark.long
@given(
    st.sampled_from(["s", "ms", "us"]),
    st.sampled_from([None, "UTC", "+00:00"]),
    st.lists(st.none() | st.integers(-(6 * 10**10), 2 * 10**11), max_size=4),
)
def test_timestamps_of_arrow_are_read_as_pyarrow_reads_them(unit, zone, counts) -> None:
    array = pa.array([0, *counts], pa.timestamp(unit, zone))[1:]
    assert arrow_values(array) == array.to_pylist()


def test_a_source_may_reuse_its_record(db, plain) -> None:
    def source():
        row = Row(0)
        for row.id in range(400):
            row.name = f"n{row.id}"
            yield row

    table = Table("plain", Row, key="id", unique=["name"])
    load(db, table, [Row(300, "old")])
    assert load(db, table, source(), max_bytes=8000).rows == 400
    assert plain
    assert table.select().all(db.snapshot()) == [Row(n, f"n{n}") for n in range(400)]
    assert table.check(db).is_sound


def test_an_index_that_only_the_store_knows_gets_its_entries(db) -> None:
    older, newer = Table("plain", Row, key="id"), Table("plain", Row, key="id", index=[Index("name")])

    def source():
        for number in range(400):
            if number == 300:
                newer.build_index(db, "name")
            yield Row(number, f"n{number}")

    load(db, older, source(), max_bytes=8000)
    found = newer.check(db)
    assert (found.is_sound, found.entries) == (True, 400)


@pytest.mark.parametrize("is_frame", [False, True])
def test_a_load_keeps_the_values_that_a_plain_row_would_reset(new_place, plain, is_frame) -> None:
    table = Table("plain", Row, key="id")
    with new_place().connect() as db:
        load(db, table, [Row(300, "kept")])
        rows = [{"id": number} for number in range(400)]
        with pytest.raises(IncompleteWrite, match="lacks 'name', so the stored row 300 would lose"):
            load(db, table, pa.Table.from_pylist(rows) if is_frame else rows, max_bytes=8000)
        assert plain
        assert table.get(db.snapshot(), 300).name == "kept"
