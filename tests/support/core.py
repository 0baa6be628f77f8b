"""A pytest plugin that limits `make test` to the core: the cases that reach the most branches in the least time.

`make ranking` chooses the core and writes it to `core.txt` in the folder of the tests. That file has an entry for each
test file:

    tests/client/test_scanning.py 0c1f7 9be02
      test_pages[served v2]
      test_an_empty_range

The indented lines are the cases of the core. The digests after the path stand for the names of the tests that have no
case in it. A test that is in neither list is new or renamed, so all its cases run.
"""

import dataclasses
import functools
import re
import zlib
from pathlib import Path

import pytest

from tests.support.selection import deselect, files_of_tests, is_core_run

HEADER = "# The cases that `make test` runs. `make ranking` writes this file; tests/support/core.py explains it."
_DEFINITION = re.compile(r"^(?:def |async def |class )?([Tt]est\w*)(?:[(:]| =)", re.MULTILINE)


@dataclasses.dataclass
class Entry:
    """What the ranking knows about one test file."""

    cases: list[str] = dataclasses.field(default_factory=list)
    """The cases of the core, as node ids without the path."""
    left_out: set[str] = dataclasses.field(default_factory=set)
    """The digests of the tests that have no case in the core."""

    def leaves_out(self, test: str) -> bool:
        return digest(test) in self.left_out


def digest(test: str) -> str:
    """Return five characters for the name of a test. All names in full would make the file three times as large."""
    return f"{zlib.crc32(test.encode()) & 0xFFFFF:05x}"


def name_of(case: str) -> str:
    """Return the name of the function or class that a case belongs to."""
    return re.split(r"\[|::", case, maxsplit=1)[0]


def tests_in(file: Path) -> set[str]:
    """Return the names of the test functions and classes in a file, without importing it."""
    return set(_DEFINITION.findall(file.read_text("utf-8")))


def parse(text: str) -> dict[str, Entry]:
    entries: dict[str, Entry] = {}
    entry = Entry()
    for line in text.splitlines():
        if line.startswith(" "):
            entry.cases.append(line.strip())
        elif line and not line.startswith("#"):
            path, *digests = line.split()
            entry = entries[path] = Entry(left_out=set(digests))
    return entries


def render(entries: dict[str, Entry]) -> str:
    lines = [HEADER]
    for path, entry in sorted(entries.items()):
        lines.append(" ".join([path, *sorted(entry.left_out)]))
        lines.extend(f"  {case}" for case in sorted(entry.cases))
    return "\n".join(lines) + "\n"


def core_files(config: pytest.Config) -> list[Path]:
    """Return the test files that `make test` must import, because they have a case of the core or a new test."""
    return [file for file in files_of_tests(config) if _has_cases_to_run(file, config)]


def _has_cases_to_run(file: Path, config: pytest.Config) -> bool:
    entry = _entry(file, config)
    if entry is None or entry.cases:
        return True
    return not all(map(entry.leaves_out, tests_in(file)))


def _entry(file: Path, config: pytest.Config) -> Entry | None:
    return _stored(config.rootpath, config.args[0]).get(file)


@functools.cache
def _stored(root: Path, folder: str) -> dict[Path, Entry]:
    entries = parse((root / folder / "core.txt").read_text("utf-8"))
    return {root / path: entry for path, entry in entries.items()}


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if is_core_run(config) and not _has_cases_to_run(collection_path, config):
        return True
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makeitem(collector: pytest.Collector, name: str) -> list[pytest.Item] | None:
    """Build no cases for a test that is left out. That would take longer than importing its file."""
    if not name.startswith(("test", "Test")) or not isinstance(collector, pytest.Module):
        return None
    entry = _entry(collector.path, collector.config) if is_core_run(collector.config) else None
    return [] if entry is not None and entry.leaves_out(name) else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not is_core_run(config):
        return
    chosen = {item for item in items if _is_chosen(item)}
    # A test without any chosen case is new, or its cases have other ids now.
    ranked = set(map(_test_of, chosen))
    deselect(config, items, {item for item in items if item not in chosen and _test_of(item) in ranked})


def _case_of(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[2]


def _is_chosen(item: pytest.Item) -> bool:
    entry = _entry(item.path, item.config)
    return entry is not None and _case_of(item) in entry.cases


def _test_of(item: pytest.Item) -> tuple[Path, str]:
    return item.path, name_of(_case_of(item))
