"""Tests depend neither on other test files nor on the place where a table keeps its parts.

The checks search the text, which is quick and also covers the programs that tests keep in strings.
"""

import re

import pytest

from tests.support.paths import ROOT

IMPORT = re.compile(r"^ *(?:from (?:tests|\.)[\w.]* import (?:\([^)]*|[^#\n]*)|import tests\S*)", re.MULTILINE)
MODULE_PATH = re.compile(r"\b(?:pytikv|tests)\.[\w.]+")
# Pages, reports and models have `rows` too, but theirs are numbers or plain collections.
PLAIN_ATTRIBUTES = {"", *dir(int), *dir(list), *dir(dict), *dir(set)}


def imported_test_files(text):
    return {name for statement in IMPORT.findall(text) for name in re.findall(r"\btest_\w+", statement)}


def reaches_into_a_table(line):
    """Text has no types, so a `.rows` without an attribute after it is found only on the name `table`."""
    uses = re.findall(r"(\w*)\.rows\b\.?(\w*)", MODULE_PATH.sub("", line))
    return any(owner == "table" or attribute not in PLAIN_ATTRIBUTES for owner, attribute in uses)


@pytest.fixture(scope="module")
def sources():
    paths = [path for path in (ROOT / "tests").rglob("*.py") if not path.samefile(__file__)]
    return {path.relative_to(ROOT): path.read_text("utf-8") for path in paths}


def test_no_module_imports_another_test_file(sources):
    found = [f"{path}: {name}" for path, text in sources.items() for name in imported_test_files(text) - {path.stem}]
    assert found == [], "move what the files share to a module beside them, or to tests/support/"


def test_only_one_module_reaches_into_tables(sources):
    found = [
        f"{path}:{number}"
        for path, text in sources.items()
        if path.name != "table_parts.py"
        for number, line in enumerate(text.splitlines(), 1)
        if ".rows" in line and reaches_into_a_table(line)
    ]
    assert found == [], "use a function of tests/support/table_parts.py"


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("from tests.jobs.test_a import run", {"test_a"}),
        ("from tests.jobs import (\n    orders,\n    test_a as a,\n)", {"test_a"}),
        ("def f():\n    import tests.test_a", {"test_a"}),
        ("from .test_a import run", {"test_a"}),
        ("from tests.jobs import orders  # as in test_a\ndef test_b(): pass", set()),
    ],
)
def test_each_form_of_import_is_found(text, found):
    assert imported_test_files(text) == found


@pytest.mark.parametrize(
    ("line", "is_found"),
    [
        ("users().rows.layout", True),
        ("drop_table(db, self.table.rows)", True),
        ("table.page(db).rows == model.rows.pop(1)", False),
        ("from pytikv.model.rows.writer import Writer", False),
    ],
)
def test_the_rows_of_a_table_are_told_from_other_rows(line, is_found):
    assert reaches_into_a_table(line) == is_found
