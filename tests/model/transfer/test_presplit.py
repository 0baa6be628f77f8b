"""A load splits regions where a sample of its rows divides into equal parts."""

import dataclasses

from pytikv.model import Table
from pytikv.model.transfer.load import presplit
from tests.support.table_parts import inner_table, key_ranges_of

Row = dataclasses.make_dataclass("Row", [("id", int), ("rank", int)])


def test_a_sample_is_bounded_and_comes_from_all_rows(monkeypatch):
    monkeypatch.setattr(presplit, "_SAMPLE", 100)
    assert presplit.sample_of(enumerate("abc")) == ["a", "b", "c"]
    sample = presplit.sample_of(enumerate(range(1000, 3000)))
    assert len(sample) == len(set(sample)) == 100
    assert min(sample) >= 1000
    assert 30 < sum(value < 2000 for value in sample) < 70


def test_rows_and_entries_are_divided_separately():
    table = Table("row", Row, key="id", index=["rank"])
    records = [Row(at, -at) for at in range(9)]
    rows = list(map(inner_table(table).new_row, records))
    heads = [start for start, _ in key_ranges_of(table)]
    thirds = [rows[3].row_key, rows[6].row_key, rows[5].entries[0].key, rows[2].entries[0].key]
    assert presplit.split_keys_of(table, [Row("bad", 0), *records], 3) == sorted(heads + thirds)
