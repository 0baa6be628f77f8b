"""Programs start quickly: heavy modules stay unimported until they are used."""

from __future__ import annotations

import importlib
import subprocess
import sys

import pytest
import typer

from pytikv.tools.cli.commands import COMMANDS

OPTIONAL = "asyncio grpc pyarrow prometheus_client opentelemetry rich rocksdict uvloop"
RARE = """ssl tomllib pytikv.backup pytikv.cluster pytikv.k8s pytikv.client.txn.admin.gc
    pytikv.client.txn.admin.locks pytikv.client.txn.admin.mvcc pytikv.client.txn.admin.split"""
OF_TABLES = "pytikv.model.arrow pytikv.model.deployment pytikv.model.sweeper pytikv.model.bulk pytikv.client.watch"
NETWORK = "hpack pytikv.client.connections.pool pytikv.client.pd.client pytikv.client.regions.cache pytikv.wire.channel"
STORE = "pytikv.embedded pytikv.server"

UNUSED = {
    "pass": f"{NETWORK} {STORE} typer google.protobuf pytikv.client",
    "pytikv.RawClient": f"{NETWORK} {STORE} typer",
    "pytikv.TransactionClient; from pytikv.model import Table": f"{NETWORK} {STORE} {OF_TABLES} typer difflib msgspec",
    "pytikv.TransactionClient; import pytikv.client.txn.remote": f"{STORE} typer",
    "pytikv.RawClient.connect('embedded://:memory:').close()": f"{NETWORK} typer",
    """
from pytikv.tools.cli import main
sys.argv = ["pytikv", "put", "k", "v", "--url", "embedded://:memory:"]
with contextlib.suppress(SystemExit):
    main()
assert "pytikv.embedded.raw" in sys.modules
""": f"{NETWORK} pytikv.model pytikv.tools.cli.table pytikv.transfer.loader",
}


@pytest.mark.parametrize(("code", "unused"), UNUSED.items(), ids=["bare", "raw", "tables", "remote", "embedded", "cli"])
def test_heavy_modules_stay_unimported(code, unused):
    program = f"import contextlib, sys, pytikv\n{code}\nprint(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    imported = set(done.stdout.split()) & set(f"{OPTIONAL} {RARE} {unused}".split())
    assert not imported


def test_names_that_are_imported_late_can_be_reached():
    program = """
import pytikv.model
pytikv.model.regions.table_parts, pytikv.model.bulk.load, pytikv.model.export.export, pytikv.model.patterns.Lease
pytikv.model.maintain.CheckReport
from pytikv import *
from pytikv.model import *
assert set(pytikv.model.__all__) <= set(dir(pytikv.model))
assert not hasattr(pytikv.model, "nonsense")
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_each_module_adds_the_commands_that_are_listed_for_it():
    for module, names in COMMANDS.items():
        app = typer.Typer()
        importlib.import_module(f"pytikv.tools.cli.{module}").register(app)
        assert sorted(typer.main.get_group(app).commands) == sorted(names)


def test_a_file_that_a_users_module_left_open_is_flushed_at_the_exit(tmp_path):
    (tmp_path / "audited.py").write_text("""
import dataclasses
from pytikv.model import Table

audit = open("audit.txt", "w")
audit.write("imported")

@dataclasses.dataclass
class User:
    id: int

    def note(self):
        audit.write(str(self.id))

users = Table("user", User, key="id")
""")
    command = [sys.executable, "-m", "pytikv", "table", "plan", "--tables", "audited", "--url", "embedded://:memory:"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (tmp_path / "audit.txt").read_text() == "imported", done.stderr
