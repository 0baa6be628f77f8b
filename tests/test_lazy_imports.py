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
from pytikv.tools.cli.table.modules import module_and_tables
print(sorted(table.name for table in module_and_tables("tables")[1]))
"""


@pytest.mark.process
@pytest.mark.skipif(sys.version_info < (3, 15), reason="`lazy import` needs Python 3.15")
def test_a_lazily_imported_table_is_found(tmp_path):
    (tmp_path / "sales.py").write_text(TABLE.format("orders"))
    (tmp_path / "tables.py").write_text("lazy from sales import orders" + TABLE.format("users"))
    printed = subprocess.check_output([sys.executable, "-c", LIST_TABLES], cwd=tmp_path, text=True, timeout=60)
    assert printed == "['orders', 'users']\n"
