"""`--tables` and the workers of a job see through `lazy import`, and clients work if all imports are lazy."""

import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.version_info < (3, 15), reason="`lazy import` needs Python 3.15"),
    pytest.mark.python_version,
]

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
CANNOT_IMPORT = "cannot be imported: No module named 'absent'"


@pytest.mark.parametrize(
    ("imports", "spec", "expected"),
    [
        ("lazy from sales import orders", "tables", "orders users"),
        ("lazy from sales import orders", "tables:orders", "orders"),
        ("lazy import absent as short, broken; lazy from sales import orders", "tables", "orders users"),
        ("lazy from absent import orders", "tables", f"tables.orders {CANNOT_IMPORT}"),
        ("lazy from broken import orders", "tables", f"tables.orders {CANNOT_IMPORT}"),
        ("lazy from broken import orders", "tables:orders", f"module tables {CANNOT_IMPORT}"),
        ("lazy from broken import orders", "tables:users", "users"),
    ],
)
def test_lazy_imports_are_resolved_if_they_may_be_tables(tmp_path, imports, spec, expected):
    (tmp_path / "sales.py").write_text(TABLE.format("orders"))
    (tmp_path / "broken.py").write_text("import absent" + TABLE.format("orders"))
    (tmp_path / "tables.py").write_text(imports + TABLE.format("users"))
    printed = subprocess.check_output([sys.executable, "-c", LIST_TABLES, spec], cwd=tmp_path, text=True, timeout=60)
    assert printed.strip() == expected


APP = """
{imports}
import dataclasses
from pytikv.model import Table
@dataclasses.dataclass
class Row:
    id: int
    n: int
    @property
    def frame(self) -> Frame: ...
counts = Table("row", Row, key="id")
def convert(row): return {{"n": {call}(row.n)}}
"""
BACKFILL = """
import logging, multiprocessing, site, sys, pytikv
from concurrent.futures import ProcessPoolExecutor
logging.basicConfig(stream=sys.stdout)
spawn = multiprocessing.get_context("spawn")
with pytikv.connect(sys.argv[1]) as db, ProcessPoolExecutor(1, spawn, site.addsitedir, ["worker"]) as pool:
    # The worker copies the path, so it starts before the caller's folder is added.
    pool.submit(int).result()
    site.addsitedir("caller")
    import app
    app.counts.c.frame
    app.counts.put(db, app.Row(1, 1))
    if sys.argv[2] == "True":
        app.convert(app.Row(1, 1))
    try:
        app.counts.select().backfill(db, app.convert, executor=pool)
    except pytikv.InvalidArgument as error:
        print(str(error).partition(":")[0])
    print(app.counts.get(db, 1).n)
"""


@pytest.mark.parametrize(
    ("imports", "call"), [("lazy from rates import scaled", "scaled"), ("lazy import rates", "rates.scaled")]
)
@pytest.mark.parametrize(
    ("factor", "is_used_before", "expected"),
    [(100, True, "100"), (2, False, "a worker has another version of module rates than the caller\n1")],
)
def test_a_worker_compares_lazily_imported_code(new_place, tmp_path, imports, call, factor, is_used_before, expected):
    for process, own_factor in ("caller", 100), ("worker", factor):
        (tmp_path / process).mkdir()
        app = APP.format(imports=f"{imports}; lazy from absent import Frame", call=call)
        (tmp_path / process / "app.py").write_text(app)
        (tmp_path / process / "rates.py").write_text(f"def scaled(n): return n * {own_factor}")
    command = [sys.executable, "-c", BACKFILL, new_place("served").url, str(is_used_before)]
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=100).strip() == expected


ALL_LAZY = """
import asyncio, dataclasses, sys
sys.set_lazy_imports_filter(lambda importer, name, members: name != "colorsys")
import pytikv
from pytikv.model import Table

async def count():
    async with await pytikv.connect_async(sys.argv[1]) as db:
        return await rows.select(n=2).count(db)

Row = dataclasses.make_dataclass("Row", [("id", int), ("n", int)])
rows = Table("row", Row, key="id", index=["n"])
with pytikv.connect(sys.argv[1]) as db:
    rows.put(db, Row(1, 2))
    print(rows.get(db, 1).n, asyncio.run(count()), pytikv.errors.ConfigError.__name__)

import colorsys, tabnanny
print("colorsys" in sys.modules, "tabnanny" in sys.modules)
"""


@pytest.mark.parametrize("is_remote", [False, True], ids=["embedded", "remote"])
def test_clients_work_if_all_imports_are_lazy_and_the_applications_filter_stays(new_place, is_remote):
    url = new_place("served").url if is_remote else "embedded://:memory:shared"
    command = [sys.executable, "-X", "lazy_imports=all", "-c", ALL_LAZY, url]
    assert subprocess.check_output(command, text=True, timeout=100).splitlines() == ["2 1 ConfigError", "True False"]
