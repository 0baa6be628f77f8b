"""The client's CPU time for the rest of a load or an export that was interrupted at 90 %, beside the part before.

The rows are those of `load_cpu.py`. The workers are one thread, so their time counts too.

    python benchmarks/load_rest.py [ROWS [FORMAT ...]]
"""

import contextlib
import functools
import random
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import harness
import report
from report import Line

sys.path.append(str(harness.WORKERS))

from loaded_rows import members, new_table

import pytikv
from pytikv.model.bulk import load
from pytikv.model.export import export

_FILES: Final = 10
_GOAL: Final = 15


class _Interrupted(Exception):
    pass


def _write_files(folder: Path, format: str, rows: int) -> None:
    """Write files whose ranges of keys all overlap."""
    folder.mkdir()
    shuffled = random.Random(1).sample(members(rows), rows)
    for number in range(_FILES):
        with pytikv.TransactionClient.connect("embedded://:memory:") as db:
            load(db, table := new_table(), shuffled[number::_FILES])
            export(db, table, folder / f"{number}.{format}")


def _line(title: str, job: Callable[..., Any], rows: int) -> Line:
    done = 0

    def interrupt(now: Any) -> None:
        nonlocal done
        done = now.rows
        if done >= 0.9 * rows:
            raise _Interrupted

    began = time.process_time()
    with contextlib.suppress(_Interrupted):
        job(on_progress=interrupt)
    between = time.process_time()
    job()
    share = 100 * (time.process_time() - between) / (between - began)
    detail = f"the rest had {100 * (rows - done) / done:.1f} % as many rows"
    return Line(f"rest of {title}", "%", round(share, 1), _GOAL, detail=detail, load=harness.load())


def _lines_of(db: pytikv.TransactionClient, top: Path, format: str, rows: int) -> Iterator[Line]:
    file, folder, state = top / f"rows.{format}", top / format, top / "state"
    _write_files(folder, format, rows)
    # The neutral server has no GC barriers, so the export reads an embedded store, whose time counts too.
    with pytikv.TransactionClient.connect("embedded://:memory:") as local:
        load(local, full := new_table(), members(rows))
        export(local, full, file)
        job = functools.partial(export, local, full, f"{top}/{format}-parts/", format=format)
        yield _line(f"an export of {format} into a folder", job, rows)
    with ThreadPoolExecutor(1) as pool:
        for title, source, options in [
            ("one file", file, {"checkpoint": state}),
            ("shuffled files", folder, {"checkpoint": state}),
            ("shuffled files with workers", folder, {"executor": pool}),
        ]:
            yield _line(
                f"a load of {format}, {title}", functools.partial(load, db, new_table(), source, **options), rows
            )


def lines(rows: int, formats: list[str]) -> list[Line]:
    """Return four lines for each format."""
    with (
        harness.neutral_server(txn=True) as server,
        harness.scratch() as top,
        pytikv.TransactionClient.connect(server.url) as db,
    ):
        return [line for format in formats for line in _lines_of(db, top, format, rows)]


if __name__ == "__main__":
    report.show(lines(int(sys.argv[1]) if sys.argv[1:] else 200_000, sys.argv[2:] or ["csv", "jsonl", "parquet"]))
