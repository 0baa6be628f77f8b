"""A source with very many columns gets one short message. At this width, a quadratic step would take minutes."""

import dataclasses
import json

import pytest

from pytikv.errors import IncompleteWrite, InvalidArgument
from pytikv.model import Table
from pytikv.model.bulk import load
from tests.support.selection import is_quick_run

WIDTH = 60_000
NAMES = [f"c{at}" for at in range(WIDTH)]
Row = dataclasses.make_dataclass("Row", [("id", int)])
TABLE = Table("row", Row, key="id")


@pytest.fixture
def names(pytestconfig):
    """`make test` uses the full width only once. A tenth still makes a line of JSON longer than one read."""
    return NAMES[:6000] if is_quick_run(pytestconfig) else NAMES


def source_of(kind, folder, names=NAMES):
    row = {"id": 1, **dict.fromkeys(names, 2)}
    if kind == "mapping":
        return [row]
    if kind == "arrow":
        pa = pytest.importorskip("pyarrow")
        return pa.table([pa.array([1])] * len(row), names=list(row))
    cell = ',"2\n3"' if kind == "lines.csv" else ",2"
    text = json.dumps(row) if kind == "jsonl" else ",".join(["id", *names]) + "\n1" + cell * len(names)
    (path := folder / f"wide.{kind}").write_text(text + "\n")
    return path


@pytest.mark.parametrize("kind", ["csv", "lines.csv", "jsonl", "mapping", "arrow"])
def test_unknown_columns_get_one_error(db, tmp_path, kind, names):
    with pytest.raises(IncompleteWrite, match=f"'c18', 'c19' and {len(names) - 20:,} more, which the class would drop"):
        load(db, TABLE, source_of(kind, tmp_path, names))


def test_columns_without_a_name_get_one_error(db, tmp_path, names):
    with pytest.raises(IncompleteWrite, match="the source has values in a column without a name, which"):
        load(db, TABLE, source_of("csv", tmp_path, [""] * len(names)))


def test_a_load_refuses_briefly_and_drops_what_it_is_told_to(db, tmp_path):
    path = source_of("csv", tmp_path)
    with pytest.raises(IncompleteWrite, match=r"'c19' and 59,980 more, which .* drop_columns=True") as refused:
        load(db, TABLE, path)
    assert len(str(refused.value)) < 500
    report = load(db, TABLE, path, drop_columns=NAMES)
    assert (report.rows, report.notes) == (1, [])


def test_errors_in_a_wide_header_are_brief(db, tmp_path, names):
    with pytest.raises(InvalidArgument, match=f"contains the column '{names[-1]}' twice"):
        load(db, TABLE, source_of("csv", tmp_path, [*names, names[-1]]))
    (path := tmp_path / "other.csv").write_text(",".join(names) + "\n")
    message = rf"needs the column 'id', but the columns are c0, .* c19 and {len(names) - 20:,} more"
    with pytest.raises(InvalidArgument, match=message):
        load(db, TABLE, path, drop_columns=True)
