"""Measure the CPU time of a deployment with many pending migrations, and the part of it that is planning.

    python benchmarks/migration_plans.py 100 300

The migrations add fields, indexes and checks to ten empty tables, widen types and drop indexes.
"""

import argparse
import functools
import logging
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import pytikv
from pytikv.model import Migrations
from pytikv.model.migrations.runner import loop

TABLES = 10
CHANGES = (
    ('AddField("{table}", "{field}", int | None)', ""),
    ('AddIndex("{table}", "{field}")', ""),
    ("", 'AddCheck("{table}", "{field}", c.id >= 0)'),
    ('AddField("{table}", "x{field}", int, missing=0)', ""),
    ("", 'AlterField("{table}", "x{field}", int | None), DropIndex("{table}", "{field}")'),
)


def write(folder: Path, number: int, before: str, after: str) -> None:
    """Write one migration."""
    parent = f"{number - 1:04}_step" if number else None
    text = f"from pytikv.model.migrations import *\nparent = {parent!r}\nbefore = [{before}]\nafter = [{after}]\n"
    (folder / f"{number:04}_step.py").write_text(text)


def measure(folder: Path, count: int) -> tuple[float, float]:
    """Return the CPU seconds of `apply` and `finish`, and those of their planning."""
    planning_s = 0.0

    def timed(function: Callable[..., object], *arguments: Any) -> object:
        nonlocal planning_s
        start = time.process_time()
        result = function(*arguments)
        planning_s += time.process_time() - start
        return result

    migrations = Migrations(folder)
    write(folder, 0, ", ".join(f'CreateTable("t{at}", [Field("id", int)], key="id")' for at in range(TABLES)), "")
    with pytikv.connect("embedded://:memory:") as db:
        migrations.apply(db)
        for number in range(count):
            field, change = divmod(number // TABLES, len(CHANGES))
            names = {"table": f"t{number % TABLES}", "field": f"f{field}"}
            write(folder, number + 1, *(text.format(**names) for text in CHANGES[change]))
        planners = {name: functools.partial(timed, getattr(loop, name)) for name in ("judge", "tasks_for", "rest_of")}
        with mock.patch.multiple(loop, **planners):
            start = time.process_time()
            migrations.apply(db)
            migrations.finish(db)
            return time.process_time() - start, planning_s


def main() -> None:
    """Print one line for each number of migrations."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("counts", type=int, nargs="*", default=[100, 300], help="numbers of pending migrations")
    logging.disable(logging.WARNING)
    for count in parser.parse_args().counts:
        with tempfile.TemporaryDirectory() as folder:
            total_s, planning_s = measure(Path(folder), count)
        print(f"{count} migrations: {total_s:.2f} s of CPU, of which {planning_s:.2f} s are planning")


if __name__ == "__main__":
    main()
