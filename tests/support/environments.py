"""A pytest plugin with the marks of tests that run again in another environment, such as a newer Python.

A folder gets such a mark from `pytestmark` in its `__init__.py`. If `-m` names only these marks, the run imports only
the files that mention one, and those in the marked folders. So write a mark in full, as in `pytest.mark.windows`.
"""

import importlib
from pathlib import Path

import pytest

from tests.support.selection import files_of_tests, names_paths

_MARKS = {
    "python_version": "`make newest` runs it. A new Python changes event loops, threads, signals, forks, TLS, the "
    "collector, pickles, annotations and bytecode",
    "protobuf_runtime": "`make pure-protobuf` and `make oldest-protobuf` run it. The runtimes differ in the values "
    "that they accept, in their errors and in their reference cycles",
    "protobuf_release": "`make oldest-protobuf` runs it. The releases differ in descriptors, constructors and JSON",
    "windows": "`make windows` runs it. Windows has other sockets, event loops, clocks, file locks, paths and pipes",
}
_MARKED_FILES = pytest.StashKey[list[Path]]()
_NEEDED_PATHS = pytest.StashKey[set[Path]]()


def pytest_configure(config: pytest.Config) -> None:
    for name, meaning in _MARKS.items():
        config.addinivalue_line("markers", f"{name}: {meaning}")
    if is_environment_run(config):
        files = config.stash[_MARKED_FILES] = _find_marked_files(config)
        config.stash[_NEEDED_PATHS] = {path for file in files for path in (file, *file.parents)}


def is_environment_run(config: pytest.Config) -> bool:
    """Return True if the run selects its tests by these marks."""
    return not names_paths(config) and _wanted_marks(config) <= _MARKS.keys()


def marked_files(config: pytest.Config) -> list[Path]:
    """Return the files that may have a test with one of the marks that the run selects."""
    return config.stash[_MARKED_FILES]


def _wanted_marks(config: pytest.Config) -> set[str]:
    return set(config.getoption("markexpr").split(" or "))


def _find_marked_files(config: pytest.Config) -> list[Path]:
    spellings = [f"mark.{name}".encode() for name in _wanted_marks(config)]

    def has_mark(file: Path) -> bool:
        source = file.read_bytes()
        return any(spelling in source for spelling in spellings)

    packages = [file for folder in config.args for file in (config.rootpath / folder).rglob("__init__.py")]
    folders = {file.parent for file in packages if has_mark(file)}
    return [file for file in files_of_tests(config) if not folders.isdisjoint(file.parents) or has_mark(file)]


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if _NEEDED_PATHS in config.stash and collection_path not in config.stash[_NEEDED_PATHS]:
        return True
    return None


def pytest_collectstart(collector: pytest.Collector) -> None:
    """Apply the `pytestmark` of a folder. pytest itself reads it only from test files."""
    if isinstance(collector, pytest.Package):
        package = importlib.import_module(".".join(collector.path.relative_to(collector.config.rootpath).parts))
        marks = getattr(package, "pytestmark", [])
        for mark in marks if isinstance(marks, list) else [marks]:
            collector.add_marker(mark)
