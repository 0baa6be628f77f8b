"""Writes and reads files with the items of `worked_items.py`."""

import dataclasses
import gzip
import json

import pyarrow as pa
import pyarrow.parquet as pq

from tests.model.transfer.worked_items import Item, items

FORMATS = ["parquet", "csv", "jsonl"]
ITEMS = [Item(number, f"n{number}") for number in range(90)]


def save(folder, format, *files):
    """Write a file for each list of records, by default three with all items."""
    folder.mkdir(exist_ok=True)
    for number, records in enumerate(files or (ITEMS[:30], ITEMS[30:60], ITEMS[60:])):
        rows, path = [dataclasses.asdict(one) for one in records], folder / f"{number}.{format}"
        if format == "parquet":
            pq.write_table(pa.Table.from_pylist(rows), path, row_group_size=10)
        elif format == "jsonl":
            path.write_text("".join(json.dumps(row) + "\n" for row in rows))
        else:
            path.write_text("id,name\n" + "".join(f"{row['id']},{row['name']}\n" for row in rows))
    return folder


def stored(db):
    assert items.check(db).is_sound
    return items.select().all(db.snapshot())


def exported(files):
    rows = []
    for path in files:
        if path.suffix == ".parquet":
            rows += pq.read_table(path).to_pylist()
        else:
            data = path.read_bytes()
            rows += map(json.loads, (gzip.decompress(data) if path.suffix == ".gz" else data).splitlines())
    return [Item(**row) for row in rows]
