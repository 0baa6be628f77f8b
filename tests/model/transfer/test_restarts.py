"""What a continued load takes over from its earlier runs: their bad rows, their own rows and their options."""

import dataclasses
import json
import uuid
from datetime import date, datetime
from decimal import Decimal

import pytest

from pytikv.errors import IncompleteWrite, InvalidArgument
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.formats.sources import file_sets
from pytikv.model.transfer.export import export_steps
from pytikv.model.transfer.load import key_log, parallel_load
from tests.model.transfer.stopped_runs import WAYS, Stop, options_for, small_steps, stop_at
from tests.support.cases import each_pair

__all__ = ["small_steps"]


@dataclasses.dataclass
class Part:
    size: int
    token: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


@dataclasses.dataclass
class Event:
    id: int
    at: datetime
    parts: list[Part]
    token: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


events = Table("restarted_event", Event, key="id")


def write(tmp_path, bad=()):
    rows = [
        {"id": "x" if id in bad else id, "at": f"2027-01-01 12:{id:02}", "parts": [{"size": 1}]} for id in range(30)
    ]
    path = tmp_path / "in.jsonl"
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return path


@pytest.mark.parametrize("way", WAYS)
def test_max_errors_counts_the_bad_rows_of_all_runs(db, tmp_path, way):
    source = write(tmp_path, bad={2, 12, 25})
    with options_for(way, tmp_path) as options:
        for _ in range(3):
            with pytest.raises(IncompleteWrite, match="max_errors"):
                load(db, events, source, max_errors=2, **options)
        assert load(db, events, source, max_errors=3, **options).is_complete
    assert events.select().allow_scan().count(db) == 27


@pytest.mark.parametrize("way", WAYS)
def test_a_load_that_starts_again_accepts_its_own_rows_and_no_others(db, tmp_path, way):
    source = write(tmp_path)
    events.put(db, Event(29, datetime(2020, 1, 1), []))
    with options_for(way, tmp_path) as options:
        with pytest.raises(Stop):
            load(db, events, source, time_zone="+01:00", on_progress=stop_at(5), **options)
        before = events.get(db, 0)
        with pytest.raises(IncompleteWrite, match="stored row 29 would lose") as caught:
            load(db, events, source, time_zone="+02:00", **options)
    after = events.get(db, 0)
    assert "time_zone has changed from '+01:00' to '+02:00'" in "".join(caught.value.result.notes)
    assert ((before.at - after.at).seconds, after.token, after.parts) == (3600, before.token, before.parts)


@pytest.mark.parametrize("way", WAYS)
def test_an_option_that_changes_the_keys_is_refused(db, tmp_path, way):
    table, source = Table("restarted_time", Event, key="at"), write(tmp_path)
    with options_for(way, tmp_path) as options:
        with pytest.raises(Stop):
            load(db, table, source, time_zone="+01:00", on_progress=stop_at(5), **options)
        with pytest.raises(InvalidArgument, match="may get other keys now"):
            load(db, table, source, time_zone="+02:00", **options)
        table.truncate(db)
        assert load(db, table, source, time_zone="+02:00", **options).rows == 30


def test_a_progress_file_names_its_format_and_its_store(db, tmp_path):
    source, progress = write(tmp_path), tmp_path / "state"
    with pytest.raises(Stop):
        load(db, events, source, checkpoint=progress, max_bytes=1, on_progress=stop_at(5))
    text = progress.read_text()
    progress.write_text(text.replace('"format": 1', '"format": 2'))
    with pytest.raises(InvalidArgument, match="has format 2"):
        load(db, events, source, checkpoint=progress)
    progress.write_text(text)
    with type(db).connect("embedded://:memory:") as other:
        report = load(other, events, source, checkpoint=progress)
    assert (report.rows, "in another database" in "".join(report.notes)) == (30, True)


@dataclasses.dataclass
class Parcel:
    id: str
    day: date
    kg: Decimal
    tag: str = dataclasses.field(default_factory=lambda: uuid.uuid4().hex)


parcels = Table("restarted_parcel", Parcel, key=("id", "day"))
HEAD = "id|day|kg|tag\n"
PARCELS = HEAD + "".join(f"p{id:02}|2027-01-01|1.250|NA\n" for id in range(30))


@pytest.fixture(autouse=True)
def small_samples(monkeypatch):
    monkeypatch.setattr(key_log, "_COMPARED_ROWS", 10)
    monkeypatch.setattr(key_log, "_SAMPLE_STEPS", 3)
    monkeypatch.setattr(parallel_load, "_CALLER_BYTES", 0)


def interrupted(db, tmp_path, options, text=PARCELS):
    source = tmp_path / "in.csv"
    source.write_text(text)
    with pytest.raises(Stop):
        load(db, parcels, source, on_progress=stop_at(20), **options)
    return source


def weights(db):
    return [row.kg for row in parcels.select().all(db)]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("change", [{"decimal": "comma"}, {"delimiter": "|", "escapes": "none"}])
def test_an_option_that_keeps_the_keys_is_accepted(db, tmp_path, way, change):
    with options_for(way, tmp_path) as options:
        load(db, parcels, interrupted(db, tmp_path, options), **change, **options)
    assert weights(db) == [Decimal("1250" if "decimal" in change else "1.25")] * 30


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("id", ["p03", "p19"])
def test_one_key_that_would_change_is_found(db, tmp_path, way, id):
    with options_for(way, tmp_path) as options:
        source = interrupted(db, tmp_path, options, PARCELS.replace(id, r"a\\b"))
        with pytest.raises(InvalidArgument, match="may get other keys now"):
            load(db, parcels, source, escapes="backslash", **options)


@each_pair(
    pytest.mark.parametrize("way", WAYS),
    pytest.mark.parametrize("is_folder", [True, False]),
    pytest.mark.parametrize("is_in_key", [False, True]),
)
def test_a_correction_changes_what_earlier_rows_mean(db, tmp_path, way, is_folder, is_in_key):
    table, folder = Table("restarted_weight", Parcel, key=("id", "kg")) if is_in_key else parcels, tmp_path / "in"
    folder.mkdir()
    doubtful = PARCELS.replace("1.250", "1,250")
    (folder / "a.csv").write_text(HEAD)
    last = folder / "b.csv"
    last.write_text(doubtful + "q|soon|3,5|x\n")
    source = folder if is_folder else last
    with options_for(way, tmp_path) as options:
        with pytest.raises(IncompleteWrite):
            load(db, table, source, **options)
        last.write_text(last.read_text().replace("soon|3,5", "2027-01-01|3.5"))
        if is_in_key:
            with pytest.raises(InvalidArgument, match=r"decimal is now detected.*other keys"):
                load(db, table, source, **options)
            table.truncate(db)
        assert "again" in "".join(load(db, table, source, **options).notes)
    assert [row.kg for row in table.select().all(db)] == [Decimal(1250)] * 30 + [Decimal("3.5")]


@pytest.mark.parametrize("way", WAYS)
def test_an_emptied_table_is_reported_and_refilled_only_without_a_progress_file(db, tmp_path, way):
    with options_for(way, tmp_path) as options:
        source = interrupted(db, tmp_path, options)
        parcels.select().allow_scan().delete_in_steps(db)
        report = load(db, parcels, source, **options)
    assert "were deleted" in "".join(report.notes)
    assert (len(weights(db)), report.skipped == 0) == (30 - report.skipped, options["checkpoint"] is None)


def test_a_few_deleted_rows_stay_deleted_and_are_reported(db, tmp_path):
    with options_for("caller", tmp_path) as options:
        source = interrupted(db, tmp_path, options)
        parcels.delete(db, ("p00", date(2027, 1, 1)))
        assert "were deleted" in "".join(load(db, parcels, source, **options).notes)
    assert len(weights(db)) == 29


def test_the_word_for_null_is_not_kept_as_a_generated_value(db, tmp_path):
    with options_for("caller", tmp_path) as options:
        source = interrupted(db, tmp_path, options)
        with pytest.raises(IncompleteWrite, match=r"reset_fields=\['tag'\]"):
            load(db, parcels, source, null="NA", **options)
        load(db, parcels, source, null="NA", reset_fields=["tag"], **options)
    assert len({row.tag for row in parcels.select().all(db)}) == 30


@pytest.mark.parametrize("way", WAYS)
def test_a_continued_load_keeps_the_survey_of_its_unchanged_folder(db, tmp_path, monkeypatch, way):
    folder = tmp_path / "in"
    folder.mkdir()
    for name, text in enumerate([PARCELS, HEAD + "q|2027-01-01|1.250|x\n", HEAD + "r|2027-01-01|3,5|x\n"]):
        (folder / f"{name}.csv").write_text(text.replace("1.250", "1,25"))
    with options_for(way, tmp_path) as options:
        with pytest.raises(Stop):
            load(db, parcels, folder, on_progress=stop_at(5), **options)
        monkeypatch.delattr(file_sets, "scan_file")
        assert load(db, parcels, folder, **options).skipped
    assert weights(db) == [1.25] * 31 + [3.5]


def table_with(*names):
    fields = [("id", int), *((name, str, dataclasses.field(default=name)) for name in names)]
    return Table("restarted_user", dataclasses.make_dataclass("User", fields), key="id")


@each_pair(
    pytest.mark.parametrize(("way", "format"), [*zip(WAYS, ["csv", "jsonl", "csv"], strict=True), ("caller", "")]),
    pytest.mark.parametrize("dropped", [True, ["phone"]]),
    pytest.mark.parametrize("added", ["phone", "other"]),
)
def test_rows_are_loaded_again_if_a_dropped_column_becomes_a_field(db, tmp_path, way, format, dropped, added):
    source = [{"id": id, "phone": "555"} for id in range(60)]
    if format:
        lines = map(json.dumps, source) if format == "jsonl" else ["id,phone", *(f"{id},555" for id in range(60))]
        source = tmp_path / f"in.{format}"
        source.write_text("\n".join(lines))
    with options_for(way, tmp_path) as options:
        with pytest.raises(Stop):
            load(db, table_with(), source, drop_columns=dropped, on_progress=stop_at(5), **options)
        users = table_with(added)
        report = load(db, users, source, drop_columns=dropped if added == "other" else True, **options)
    assert [getattr(row, "phone", "555") for row in users.select().all(db)] == ["555"] * 60
    assert bool(report.skipped) == (added == "other")


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("is_still_dropped", [False, True])
def test_rows_are_loaded_again_if_a_dropped_column_is_matched_by_its_spelling(db, tmp_path, way, is_still_dropped):
    users, source = table_with("date_added"), tmp_path / "in.csv"
    source.write_text("id,Date added\n" + "".join(f"{id},today\n" for id in range(60)))
    with options_for(way, tmp_path) as options:
        with pytest.raises(Stop):
            load(db, users, source, drop_columns=["Date added"], on_progress=stop_at(5), **options)
        report = load(db, users, source, drop_columns=["Date added"] if is_still_dropped else True, **options)
    assert users.select().values("date_added").all(db) == ["date_added" if is_still_dropped else "today"] * 60
    assert bool(report.skipped) == is_still_dropped


@pytest.mark.parametrize("names", [("rebate", "net", "gross"), ("gross", "net")])
def test_an_export_starts_again_with_another_class(db, tmp_path, monkeypatch, names):
    monkeypatch.setattr(export_steps, "PIECE_ROWS", 50)
    old, target = table_with("net", "gross"), tmp_path / "out.csv"
    old.put_many(db, [old.cls(id) for id in range(300)])
    with pytest.raises(Stop):
        export(db, old, target, on_progress=stop_at(50))
    assert "the class has changed" in "".join(export(db, table_with(*names), target).notes)
    assert [line.partition(",")[2] for line in target.read_text().splitlines()] == [",".join(names)] * 301
