"""A load of a folder stops before its first write if its neighbours' notation would give a file other values."""

import dataclasses
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import pytikv
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.transfer.load import parallel_load


@dataclasses.dataclass
class Item:
    id: int
    note: str | None = None
    name: str = ""
    kg: float = 0.0


items = Table("item", Item, key="id")
DUMP = "id\tnote\n1\t\\N\n"
OUTFILE = 'id,note,name\n1,\\N,"24\\" wide"\n'
COMMA = "id|kg\n1|7,5\n"
CASES = {
    "number": (COMMA, "id|kg\n2|9.876\n", "kg", {"decimal": "comma"}),
    "escape": (DUMP, "id\tnote\n2\t876\\new\n", "note", {"format": "dump"}),
    "empty cell": (DUMP, "note\tid\n\t2\n", "note", {"format": "dump"}),
    "quotes": (DUMP, 'id\tnote\n2\t"876"\n', "note", {"format": "dump"}),
    "quoted escape": (OUTFILE, 'id,name\n2,"876\\\\b"\n', "name", {"format": "csv", "escapes": "backslash"}),
    "null": (OUTFILE, "id,note\n2,NULL\n", "note", {"format": "csv", "escapes": "backslash", "null": "\\N"}),
}


def write(folder, witness, follower):
    Path(folder, "a.csv").write_text(witness)
    Path(folder, "b.csv").write_text(follower)


@pytest.mark.parametrize("case", CASES)
def test_the_error_names_file_column_and_options_but_no_value(tmp_path, case):
    witness, follower, column, options = CASES[case]
    write(tmp_path, witness, follower)
    with pytikv.connect("embedded://:memory:") as db:
        with pytest.raises(pytikv.InvalidArgument, match=f"column '{column}' of b.csv") as caught:
            load(db, items, tmp_path)
        assert items.select().count(db) == 0
        text = str(caught.value)
        assert not any(value in text for value in ("876", "7,5", "wide"))
        assert all(f"{name}='{value}'" in text for name, value in options.items())
        assert load(db, items, tmp_path, **options).rows == 2


CELLS = st.sampled_from(["a", "", "NULL", "\\N", "C:\\new", "C:\\windows", "a\\\\b", '"a\\\\b"', '"a"', '""'])


@pytest.mark.long
@settings(max_examples=200)
@given(
    st.sampled_from([(DUMP, "\t"), (OUTFILE, ","), (COMMA, "|"), ("id|kg\n1|7.5\n", "|")]),
    st.tuples(CELLS, CELLS, CELLS, st.sampled_from(["1", "1.5", "1.250"])),
)
def test_a_file_has_the_same_values_as_alone_or_the_load_stops(neighbour, cells):
    witness, delimiter = neighbour
    lines = [("id", "note", "name", "unused", "kg"), ("2", *cells)]
    options = {"drop_columns": True, "reset_fields": True, "delimiter": delimiter}
    with tempfile.TemporaryDirectory() as folder, pytikv.connect("embedded://:memory:") as db:
        write(folder, witness, "".join(delimiter.join(line) + "\n" for line in lines))
        load(db, items, Path(folder, "b.csv"), **options)
        alone = items.get(db, 2)
        try:
            load(db, items, folder, **options)
        except pytikv.InvalidArgument as error:
            assert "may be misread" in str(error)  # noqa: PT017 (the load need not raise)
        assert items.get(db, 2) == alone


@pytest.mark.long
@pytest.mark.parametrize("case", ["number", "escape"])
def test_the_error_counts_all_that_workers_have_found(new_place, tmp_path, monkeypatch, case):
    monkeypatch.setattr(parallel_load, "_CALLER_BYTES", 0)
    witness, follower, *_ = CASES[case]
    write(tmp_path, witness, follower)
    (tmp_path / "c.csv").write_text(follower.replace("2", "3"))
    with pytikv.connect(new_place("served v2").url) as db, ThreadPoolExecutor(2) as executor:
        with pytest.raises(pytikv.InvalidArgument, match=r"b.csv \(files with such values: 2\)"):
            load(db, items, tmp_path, executor=executor)
        assert items.select().count(db) == 0
