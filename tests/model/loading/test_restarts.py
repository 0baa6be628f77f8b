"""What a continued load takes over from its earlier runs: their bad rows, their own rows and their options."""

import dataclasses
import json
import uuid
from datetime import datetime

import pytest

from pytikv.errors import IncompleteWrite, InvalidArgument
from pytikv.model import Table
from pytikv.model.bulk import load
from tests.model.loading.test_continued import WAYS, options_for, small_steps, strict
from tests.model.loading.test_workers import Stop, stop_at

__all__ = ["small_steps", "strict"]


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
def test_max_errors_counts_the_bad_rows_of_all_runs(strict, tmp_path, way):
    source = write(tmp_path, bad={2, 12, 25})
    with options_for(way, tmp_path) as options:
        for _ in range(3):
            with pytest.raises(IncompleteWrite, match="max_errors"):
                load(strict, events, source, max_errors=2, **options)
        assert load(strict, events, source, max_errors=3, **options).is_complete
    assert events.select().allow_scan().count(strict) == 27


@pytest.mark.parametrize("way", WAYS)
def test_a_load_that_starts_again_accepts_its_own_rows_and_no_others(strict, tmp_path, way):
    source = write(tmp_path)
    events.put(strict, Event(29, datetime(2020, 1, 1), []))
    with options_for(way, tmp_path) as options:
        with pytest.raises(Stop):
            load(strict, events, source, time_zone="+01:00", on_progress=stop_at(5), **options)
        before = events.get(strict, 0)
        with pytest.raises(IncompleteWrite, match="stored row 29 would lose") as caught:
            load(strict, events, source, time_zone="+02:00", **options)
    after = events.get(strict, 0)
    assert "time_zone has changed from '+01:00' to '+02:00'" in "".join(caught.value.result.notes)
    assert ((before.at - after.at).seconds, after.token, after.parts) == (3600, before.token, before.parts)


@pytest.mark.parametrize("way", WAYS)
def test_an_option_that_changes_the_keys_is_refused(strict, tmp_path, way):
    table, source = Table("restarted_time", Event, key="at"), write(tmp_path)
    with options_for(way, tmp_path) as options:
        with pytest.raises(Stop):
            load(strict, table, source, time_zone="+01:00", on_progress=stop_at(5), **options)
        with pytest.raises(InvalidArgument, match="may have other keys now"):
            load(strict, table, source, time_zone="+02:00", **options)
        table.truncate(strict)
        assert load(strict, table, source, time_zone="+02:00", **options).rows == 30


def test_a_progress_file_names_its_format_and_its_store(strict, tmp_path):
    source, progress = write(tmp_path), tmp_path / "state"
    with pytest.raises(Stop):
        load(strict, events, source, checkpoint=progress, max_bytes=1, on_progress=stop_at(5))
    text = progress.read_text()
    progress.write_text(text.replace('"format": 1', '"format": 2'))
    with pytest.raises(InvalidArgument, match="has format 2"):
        load(strict, events, source, checkpoint=progress)
    progress.write_text(text)
    with type(strict).connect("embedded://:memory:") as other:
        report = load(other, events, source, checkpoint=progress)
    assert (report.rows, "in another store" in "".join(report.notes)) == (30, True)
