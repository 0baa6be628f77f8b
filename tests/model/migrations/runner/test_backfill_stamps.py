"""A `Backfill` sets the revision and the time only of the rows whose values it changes."""

import dataclasses
import datetime
import itertools
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from decimal import Decimal
from typing import Any

import pytest

from pytikv.model import SchemaError, Table
from pytikv.model.bulk import load
from pytikv.model.migrations import Backfill
from pytikv.model.schema.catalog import leases
from tests.model.migrations.runner.shop import BACKFILL, RAISE, pairs

THEN = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
STAMPS = [("revision", int, 0), ("changed", datetime.datetime | None, None)]


def items(hint, *more, **options):
    cls = dataclasses.make_dataclass("Item", [("id", int), ("value", hint), *STAMPS, *more])
    return Table("item", cls, key="id", revision="revision", updated="changed", **options)


def create(folder, db, table, values):
    folder.make([table], "initial")
    folder.apply(db)
    load(db, table, [table.cls(key, value, changed=THEN) for key, value in enumerate(values)])
    return table


def backfill(folder, db, result, option="", before="", **options):
    """Run a function with this result in small steps, and return the number of written rows."""
    code = f"import datetime\nfrom decimal import Decimal\ndef change(row): return {result}"
    folder.write(2, before, f'Backfill("item", change{option})', code).apply(db)
    written = []
    folder.finish(db, batch=2, on_progress=lambda step, progress: written.append(progress.changed), **options)
    return written[-1]


def stamps(db, table):
    """Return the revision of each row, and whether it has kept its time."""
    return [(row.revision, row.changed == THEN) for row in table.select().all(db)]


@pytest.mark.parametrize("keeps", [False, True])
@pytest.mark.parametrize(
    "options",
    [{}, {"index": ["value", "changed"]}, {"groups": {"large": ["value"]}}, {"codec": "msgpack"}, {"keys": "text"}],
)
def test_only_changed_rows_are_written(folder, db, options, keeps):
    table = create(folder, db, items(str, **options), "abCdEFgH")
    assert backfill(folder, db, 'row | {"value": row["value"].lower()}', f", keep_updated={keeps}") == 4
    assert stamps(db, table) == [(1, True) if one.islower() else (2, keeps) for one in "abCdEFgH"]
    assert [row.value for row in table.select().all(db)] == list("abcdefgh")
    assert table.check(db).problems == []
    assert table.update(db, 2, value="x").changed > THEN


@pytest.mark.parametrize(
    ("hint", "values"),
    [
        (Decimal, [Decimal("1.0"), Decimal("1.00")]),
        (Any, [None, 1, True, 1.0, "1", [1], [True], [1, 1], {"a": 1}, {"a": 1.0}]),
        (float, [0.0, -0.0]),
        (set[int], [{1}, {1, 2}]),
        (datetime.datetime, [THEN, THEN.astimezone(datetime.timezone(datetime.timedelta(hours=1)))]),
    ],
)
def test_equal_values_that_are_stored_differently_are_changes(folder, db, hint, values):
    old, new = zip(*itertools.product(values, repeat=2), strict=True)
    table = create(folder, db, items(hint), old)
    backfill(folder, db, f'{{"value": {new!r}[row["id"]]}}')
    assert repr(tuple(row.value for row in table.select().all(db))) == repr(new)
    assert stamps(db, table) == [(1, True) if one is other else (2, False) for one, other in zip(old, new, strict=True)]


@pytest.mark.parametrize(
    ("hint", "value", "returned"),
    [(float, 1.0, "1"), (set[int], {0, 8}, "set([8, 0])"), (dict[str, int], {"a": 1, "b": 2}, "dict(b=2, a=1)")],
)
def test_a_value_that_becomes_the_stored_one_is_no_change(folder, db, hint, value, returned):
    create(folder, db, items(hint), [value])
    assert backfill(folder, db, f'{{"value": {returned}}}') == 0


@pytest.mark.parametrize(("field", "written"), [("value", 0), ("note", 3)])
def test_a_missing_value_is_stored_only_if_it_is_returned(folder, db, field, written):
    table = create(folder, db, items(str), "abc")
    added = 'AddField("item", "note", str, missing="none")'
    assert backfill(folder, db, f"{{{field!r}: row[{field!r}]}}", before=added) == written
    assert sum(b'"note":"none"' in value for value in pairs(db).values()) == written
    assert stamps(db, table) == [(1, True)] * 3


def test_the_missing_value_of_a_nested_field_is_stored_too(folder, db):
    line = dataclasses.make_dataclass("Line", [("count", int)])
    table = create(folder, db, items(list[line]), [[line(1)], []])
    steps = 'AddField("item", "value.kind", str, missing="tea"), RenameField("item", "value", "lines")'
    assert backfill(folder, db, "row", before=steps) == 1
    assert sum(b'"kind":"tea"' in value for value in pairs(db).values()) == 1
    assert [row["changed"] for row in Table.reflect(db, table.name).select().all(db)] == [THEN] * 2


def test_unchanged_rows_get_the_new_compression(folder, db):
    table = create(folder, db, items(str), ["x" * 2000])
    assert backfill(folder, db, "row", before='AlterTable("item", compress=True)') == 1
    assert not any(b"x" * 2000 in value for value in pairs(db).values())
    assert stamps(db, table) == [(1, True)]


@pytest.mark.parametrize(("field", "value"), [("value", "float('nan')"), ("other", "None"), ("changed", "None")])
def test_a_wrong_change_is_refused(folder, db, field, value):
    create(folder, db, items(float | None), [None])
    with pytest.raises(SchemaError, match=f"'{field}'"):
        backfill(folder, db, f"{{{field!r}: {value}}}", ", keep_updated=True")


@pytest.mark.long
@pytest.mark.process
@pytest.mark.own_server("it shortens the leases")
def test_workers_keep_the_time(folder, new_place, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.05)
    with new_place("served v2").connect() as db, ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        table = create(folder, db, items(str), "aB" * 4)
        backfill(folder, db, '{"value": row["value"].lower()}', ", keep_updated=True", executor=pool)
        assert stamps(db, table) == [(1, True), (2, True)] * 4


def test_the_backfill_of_a_query_writes_unchanged_rows_too(folder, db):
    table = create(folder, db, items(str), "a")
    table.select().allow_scan().backfill(db, lambda row: {"value": row.value})
    assert stamps(db, table) == [(2, False)]


def test_the_option_can_be_added_to_a_finished_step(shop, db):
    shop.write(2, "", BACKFILL, RAISE).deploy(db)
    assert shop.write(2, "", BACKFILL.replace(")", ", keep_updated=True)"), RAISE).deploy(db) == []


def test_the_option_is_a_flag():
    with pytest.raises(SchemaError, match="keep_updated must be True or False, not 'changed'"):
        Backfill("item", items, keep_updated="changed")
