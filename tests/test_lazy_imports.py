"""`--tables` finds the tables that a module imports with `lazy`."""

import subprocess
import sys

import pytest

TABLE = """
import dataclasses
from pytikv.model import Table
{0} = Table("{0}", dataclasses.make_dataclass("Row", [("id", int)]), key="id")
"""
LIST_TABLES = """
import sys
from pytikv.tools.cli.failures import Failure
from pytikv.tools.cli.table.modules import module_and_tables
try:
    print(*sorted(table.name for table in module_and_tables(sys.argv[1])[1]))
except Failure as error:
    print(error)
"""
CANNOT_IMPORT = "module tables cannot be imported: No module named 'absent'"


@pytest.mark.process
@pytest.mark.skipif(sys.version_info < (3, 15), reason="`lazy import` needs Python 3.15")
@pytest.mark.parametrize(
    ("imports", "spec", "expected"),
    [
        ("lazy from sales import orders", "tables", "orders users"),
        ("lazy from sales import orders", "tables:orders", "orders"),
        (
            "lazy import absent.part; lazy from absent import Frame; lazy from sales import orders",
            "tables",
            "orders users",
        ),
        ("lazy from absent import orders", "tables:orders", CANNOT_IMPORT),
        ("lazy from broken import orders", "tables", CANNOT_IMPORT),
        ("lazy from broken import orders", "tables:users", "users"),
    ],
)
def test_lazy_imports_are_resolved_if_they_may_be_tables(tmp_path, imports, spec, expected):
    (tmp_path / "sales.py").write_text(TABLE.format("orders"))
    (tmp_path / "broken.py").write_text("import absent" + TABLE.format("orders"))
    (tmp_path / "tables.py").write_text(imports + TABLE.format("users"))
    printed = subprocess.check_output([sys.executable, "-c", LIST_TABLES, spec], cwd=tmp_path, text=True, timeout=60)
    assert printed.strip() == expected
