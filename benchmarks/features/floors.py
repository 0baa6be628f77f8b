"""What the cases are compared with: SQLite for the calls on keys, and plain calls on keys for all other features.

SQLite commits durably. The plain calls use a blocking client and the same kind of store as the case.
"""

import contextlib
import sqlite3
import time
from collections.abc import Callable, Iterable, Sequence

import pytikv
from features.world import World

Pairs = Sequence[tuple[bytes, bytes]]


def cpu_s(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


def measure(w: World) -> dict[str, float]:
    """Return the CPU time of each floor by its name. The stores of `w` must be empty."""
    return _of_sqlite(w) | _of_plain_calls(w) | _of_raw_calls(w)


def _of_raw_calls(w: World) -> dict[str, float]:
    with pytikv.RawClient.connect(w.raw_url) as kv:
        for chunk in w.chunks(w.pairs):
            kv.batch_put(dict(chunk))
        # TiKV needs one request for the TTL of each key.
        return {"raw: read all with expiry": cpu_s(lambda: kv.batch_get_ttl(dict(kv.scan_prefix(b"k/"))))}


def _of_sqlite(w: World) -> dict[str, float]:
    with contextlib.closing(sqlite3.connect(w.folder / "sqlite.db")) as sql:
        sql.execute("create table kv (k blob primary key, v blob) without rowid")

        def write(transactions: Iterable[Pairs]) -> None:
            for pairs in transactions:
                with sql:
                    sql.executemany("replace into kv values (?, ?)", pairs)

        def read(number: int) -> object:
            return sql.execute("select v from kv where k = ?", (w.pairs[number][0],)).fetchone()

        return {
            "SQLite: write all": cpu_s(lambda: write(w.chunks(w.pairs))),
            "SQLite: read one": cpu_s(lambda: list(map(read, w.picked))),
            "SQLite: read all": cpu_s(lambda: sql.execute("select k, v from kv").fetchall()),
            "SQLite: write one": cpu_s(lambda: write([w.pairs[n]] for n in w.picked)),
        }


def _of_plain_calls(w: World) -> dict[str, float]:
    with pytikv.connect(w.url) as db:

        def write(transactions: Iterable[Pairs]) -> None:
            for pairs in transactions:
                with db.begin() as txn:
                    txn.batch_put(dict(pairs))

        def rows(chunk: Pairs) -> Pairs:
            """Return three pairs for each row: its value, a unique entry and another entry."""
            unique = [(b"u/" + key[2:10][::-1], key) for key, _ in chunk]
            return [
                *((b"r/" + key, value) for key, value in chunk),
                *unique,
                *((b"i/" + key, b"1") for key, _ in chunk),
            ]

        all_rows, tenth = list(map(rows, w.chunks(w.pairs))), rows(w.pairs[: w.tenth])
        return {
            "write all": cpu_s(lambda: write(w.chunks(w.pairs))),
            "read one": cpu_s(lambda: [db.snapshot().get(w.pairs[n][0]) for n in w.picked]),
            "read all": cpu_s(lambda: list(db.snapshot().scan_prefix(b"k/"))),
            "write one": cpu_s(lambda: write([w.pairs[n]] for n in w.picked)),
            "write all rows": cpu_s(lambda: write(all_rows)),
            "read all rows": cpu_s(lambda: [list(db.snapshot().scan_prefix(head)) for head in (b"r/", b"u/", b"i/")]),
            "write a tenth": cpu_s(lambda: write([tenth])),
        }
