"""Programs start quickly: heavy modules stay unimported until they are used."""

import ast
import graphlib
import importlib
import inspect
import subprocess
import symtable
import sys
import typing
from collections.abc import Iterable

import pytest
import typer

from pytikv.model import Migrations, Table
from pytikv.tools.cli.commands import COMMANDS, make_app
from tests.support.paths import ROOT

OPTIONAL = "asyncio grpc pyarrow prometheus_client opentelemetry rich rocksdict uvloop"
RARE = """ssl tomllib pytikv.backup pytikv.cluster pytikv.k8s pytikv.client.txn.admin.gc
    pytikv.client.txn.admin.locks pytikv.client.txn.admin.mvcc pytikv.client.txn.admin.ranges
    pytikv.client.txn.admin.range_deletes"""
OF_TABLES = """pytikv.model.formats.arrow pytikv.model.binding.automatic pytikv.model.patterns
    pytikv.model.bulk pytikv.client.watch
    pytikv.model.upkeep.checks pytikv.model.upkeep.maintenance pytikv.model.upkeep.sweep pytikv.model.upkeep.table_job
    pytikv.model.transfer pytikv.model.queries.cursors hashlib"""
AT_CONNECT = """pytikv.proto google.protobuf.descriptor pytikv.client.requests pytikv.client.txn.locks
    pytikv.client.txn.writes.committer pytikv.settings.url"""
OF_CLUSTERS = "pytikv.client.kubernetes pytikv.client.resource_control"
NETWORK = "hpack pytikv.client.connections.pool pytikv.client.pd.client pytikv.client.regions.cache pytikv.wire.channel"
STORE = "pytikv.embedded pytikv.server"
BEYOND_STATUS = """pytikv.jobs.engine pytikv.model.binding pytikv.model.queries.planning pytikv.model.rows
    pytikv.model.table"""

DECLARE = """
import dataclasses
from pytikv.model import Table
User = dataclasses.make_dataclass("User", [("id", int), ("age", int)])
users = Table("user", User, key="id", index=["age"])
"""

UNUSED = {
    "pass": f"{NETWORK} {STORE} typer google.protobuf pytikv.client",
    "pytikv.RawClient": f"{NETWORK} {STORE} typer",
    "pytikv.TransactionClient; from pytikv.model import Table": (
        f"{NETWORK} {STORE} {OF_TABLES} {AT_CONNECT} urllib typer difflib msgspec"
    ),
    DECLARE: f"{NETWORK} {STORE} {OF_TABLES} {AT_CONNECT}",
    "pytikv.TransactionClient; import pytikv.client.txn.remote.backend": f"{STORE} {OF_CLUSTERS} typer",
    "pytikv.TransactionClient.connect('embedded://:memory:').close()": f"{NETWORK} typer",
    "pytikv.RawClient.connect('embedded://:memory:').close()": f"{NETWORK} typer",
    """
from pytikv.tools.cli import main
sys.argv = ["pytikv", "put", "k", "v", "--url", "embedded://:memory:"]
with contextlib.suppress(SystemExit):
    main()
assert "pytikv.embedded.raw" in sys.modules
""": f"{NETWORK} pytikv.model pytikv.tools.cli.table pytikv.files.raw_import",
    "from pytikv.model import Migrations": f"{NETWORK} {STORE} {AT_CONNECT} {BEYOND_STATUS}",
    DECLARE
    + """
from pytikv.tools.cli import main
sys.argv = ["pytikv", "table", "get", "user", "1", "--url", "embedded://:memory:shared"]
with pytikv.connect(sys.argv[-1]) as db, contextlib.suppress(SystemExit):
    users.put(db, User(1, 30))
    main()
assert "pytikv.model.reflection" in sys.modules
""": f"{NETWORK} pytikv.files.readers",
}


@pytest.mark.parametrize(
    ("code", "unused"),
    UNUSED.items(),
    ids=["bare", "raw", "tables", "declared", "remote", "embedded transactions", "embedded", "cli", "status", "get"],
)
def test_heavy_modules_stay_unimported(code, unused):
    program = f"import contextlib, sys, pytikv\n{code}\nprint(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    imported = set(done.stdout.split()) & set(f"{OPTIONAL} {RARE} {unused}".split())
    assert not imported


@pytest.mark.long
@pytest.mark.parametrize("is_remote", [False, True], ids=["embedded", "remote"])
def test_reads_and_writes_import_nothing_once_the_client_is_connected(is_remote, request):
    url = request.getfixturevalue("clean_tikv_server").url if is_remote else "embedded://:memory:"
    program = f"""
import sys, pytikv
{DECLARE}
# The first use of a table imports the code for schemas.
with pytikv.connect("embedded://:memory:") as first:
    users.put(first, User(1, 30))
with pytikv.TransactionClient.connect({url!r}) as db:
    before = set(sys.modules)
    for options in ({{}}, {{"pessimistic": True}}, {{"pipelined": True, "isolation": "SI"}}):
        with db.begin(**options) as txn:
            txn.get(b"k"), list(txn.scan()), txn.put(b"k", b"v")
    with db.batch() as writer:
        writer.put(users, User(1, 30))
    db.run(users.put, User(1, 31))
    assert users.select(age=31).all(db.snapshot()) == [User(1, 31)]
print(*set(sys.modules) - before)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    # The decoder of scans is made from protobuf's descriptors when the first page arrives.
    assert [name for name in done.stdout.split() if not (is_remote and name.startswith("google.protobuf."))] == []


@pytest.mark.long
def test_the_imports_at_the_first_use_of_a_table_do_not_use_up_a_deadline():
    program = f"""
import sys, time, pytikv
from pytikv.calls.current import ambient_clock, current_deadline
{DECLARE}
def now():
    # By this clock, each module for schemas takes an hour to import.
    return time.monotonic() + 3600 * sum(".model.binding" in name for name in list(sys.modules))
ambient_clock.set(now)
with pytikv.connect("embedded://:memory:") as db:
    with pytikv.deadline(600):
        users.put(db, User(1, 30))
        assert "pytikv.model.binding" in sys.modules and 0 < current_deadline() - now() < 600
    assert current_deadline() is None
"""
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.parametrize("name", ["pytikv", "pytikv.model", "pytikv.testing", "pytikv.client.txn.engine"])
def test_late_names_are_those_that_type_checkers_see(name):
    module = importlib.import_module(name)
    blocks = [node for node in ast.parse(inspect.getsource(module)).body if isinstance(node, ast.If)]
    block = next(node for node in blocks if "TYPE_CHECKING" in ast.unparse(node.test))
    declared = {
        one.asname or one.name: line.module if one.asname in (None, one.name) else f"{line.module}:{one.name}"
        for line in block.body
        if isinstance(line, ast.ImportFrom) and line.module != name
        for one in line.names
        if not inspect.ismodule(getattr(__import__(line.module, fromlist=[one.name]), one.name))
    }
    assert declared == (vars(module).get("_LAZY") or module._HOMES)
    assert all(hasattr(module, late) for late in declared)
    assert not hasattr(module, "nonsense")


@pytest.mark.parametrize("name", ["pytikv", "pytikv.model"])
def test_type_checkers_see_the_late_submodules(name):
    module = importlib.import_module(name)
    bound = symtable.symtable(inspect.getsource(module), name, "exec").get_identifiers()
    assert module._MODULES.issubset(bound)


@pytest.mark.long
def test_names_that_are_imported_late_can_be_reached():
    program = """
import pytikv.model
pytikv.model.regions.table_parts, pytikv.model.bulk.load, pytikv.model.export.export, pytikv.model.patterns.Lease
pytikv.model.CheckReport
from pytikv import *
from pytikv.model import *
assert set(pytikv.model.__all__) <= set(dir(pytikv.model))
assert not hasattr(pytikv.model, "nonsense")
"""
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.long
def test_the_modules_of_tables_can_be_imported_in_any_order():
    # `pytikv.model` imports its names late, so any of its modules can be the first. Only a cycle would make that fail.
    imports = {}
    for path in (ROOT / "src" / "pytikv" / "model").rglob("*.py"):
        name = ".".join(path.relative_to(ROOT / "src").with_suffix("").parts).removesuffix(".__init__")
        lines = [line for line in ast.parse(path.read_bytes()).body if isinstance(line, ast.ImportFrom)]
        imports[name] = {(line.module, f"{line.module}.{one.name}") for line in lines for one in line.names}
    graph = {name: {part if part in imports else whole for whole, part in imports[name]} for name in imports}
    graphlib.TopologicalSorter(graph).prepare()


def test_a_late_name_in_an_annotation_can_be_resolved():
    assert typing.get_type_hints(Migrations.make)["tables"] == Iterable[Table[typing.Any]]


def test_each_module_has_the_commands_that_are_listed_for_it():
    for name in COMMANDS:
        assert list(typer.main.get_group(make_app(name)).commands) == [name]


BUFFER = """
class Buffer(list):
    write = list.append

    def __del__(self, open=open):
        with open("audit.txt", "w") as file:
            file.writelines(self)

audit = Buffer()
"""


@pytest.mark.long
@pytest.mark.parametrize("opening", ['audit = open("audit.txt", "w")', BUFFER], ids=["file", "finalizer"])
def test_a_file_that_a_users_module_left_open_is_flushed_at_the_exit(tmp_path, opening):
    (tmp_path / "audited.py").write_text(f"""
import dataclasses
from pytikv.model import Table

{opening}
audit.write("imported")

@dataclasses.dataclass
class User:
    id: int

    def note(self):
        audit.write(str(self.id))

users = Table("user", User, key="id")
""")
    command = [sys.executable, "-m", "pytikv", "table", "ls", "--tables", "audited", "--url", "embedded://:memory:"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (tmp_path / "audit.txt").read_text() == "imported", done.stderr


@pytest.mark.long
def test_a_command_that_leaves_nothing_open_skips_the_collection_at_the_exit(tmp_path):
    program = """
import atexit, gc, sys
atexit.register(lambda: print(gc.get_freeze_count() > 0))
from pytikv.tools.cli import main
sys.argv = ["pytikv", "txn", "put", "k", "v", "--url", "embedded://" + sys.argv[1]]
main()
"""
    done = subprocess.run([sys.executable, "-c", program, tmp_path], capture_output=True, text=True, check=True)
    assert done.stdout.splitlines()[-1] == "True"
