"""`table store-schema` stores the schemas of a module's tables before any other class can."""

import json
import sys
from pathlib import Path

import pytest

import pytikv
from pytikv.client.handover import put_all
from pytikv.model import RowError
from tests.model.binding.automatic import sample_0_6 as old
from tests.model.binding.automatic.tables import pairs

MODULE = """
from pytikv.model import Index
from pytikv.model.migrations import c
from tests.model.binding.automatic import sample_0_6 as old

%s
grouped = old.table(
    "grouped", name=old.TEXT, photo=(bytes, b""),
    options={"groups": {"photo": ["photo"]}, "checks": {"named": c.name != "nobody"}},
)
"""


@pytest.fixture
def db_0_6(url):
    with pytikv.TransactionClient.connect(url) as db:
        sample = json.loads(Path(old.__file__).with_suffix(".json").read_text())
        db.run(lambda txn: put_all(txn, {bytes.fromhex(key): bytes.fromhex(value) for key, value in sample.items()}))
        yield db


@pytest.fixture
def with_module(run, tmp_path):
    def call(*words, more=""):
        path = tmp_path / "complete_tables.py"
        path.write_text(MODULE % more)
        try:
            return run(*words, "--tables", str(path))
        finally:
            sys.modules.pop("complete_tables", None)

    return call


def test_a_script_that_writes_first_obeys_the_checks_of_the_module(db_0_6, with_module):
    script = old.grouped()
    rows = script.select().all(db_0_6)
    done = with_module("table", "store-schema")
    assert (done.code, done.out) == (0, "grouped: schema stored\n")
    assert script.select().all(db_0_6) == rows
    with pytest.raises(RowError, match="named"):
        script.update(db_0_6, rows[0].id, name="nobody")

    before = pairs(db_0_6)
    assert with_module("table", "store-schema", "grouped", "--json").json() == {"table": "grouped", "stored": False}
    assert pairs(db_0_6) == before


def test_a_table_that_needs_a_migration_does_not_stop_the_others(db_0_6, with_module):
    done = with_module("table", "store-schema", more="awaiting = old.upgraded()")
    assert (done.code, done.out) == (1, "grouped: schema stored\n")
    assert "upgrade" in done.err
    assert "no schema was stored for table 'upgraded'" in done.err


def test_a_table_with_two_declarations_gets_no_schema(db_0_6, with_module):
    others = "script = old.grouped()\nparents = alias = old.family()[0]"
    done = with_module("table", "store-schema", more=others)
    assert (done.code, done.out) == (1, "parent: schema stored\n")
    assert "table 'grouped' is declared several times" in done.err
    assert with_module("table", "store-schema", "grouped", more=others).code == 1
    assert with_module("table", "store-schema").out == "grouped: schema stored\n"


@pytest.mark.parametrize("words", ["delete grouped 1", "check grouped --repair", "check --repair"])
def test_a_table_with_two_declarations_is_not_written(db_0_6, with_module, words):
    before = pairs(db_0_6)
    done = with_module("table", *words.split(), more="script = old.grouped()")
    assert (done.code, pairs(db_0_6)) == (2, before)
    assert "declares table 'grouped' several times" in done.err


@pytest.mark.parametrize("words", ["get grouped 1", "check grouped", "check"])
def test_a_table_with_two_declarations_is_read(db_0_6, with_module, words):
    assert with_module("table", *words.split(), more="script = old.grouped()").code == 0


@pytest.mark.parametrize("expires", [("until", "until"), ("until", None), (None, "until")])
def test_maintain_refuses_two_declarations_only_of_a_table_that_it_sweeps(db_0_6, with_module, expires):
    expiring = f"""
from datetime import datetime
logins, script = [old.table("login", until=datetime, options=dict(expires=field)) for field in {expires}]
"""
    before = pairs(db_0_6)
    done = with_module("maintain", "--once", more=expiring)
    assert (done.code, pairs(db_0_6)) == (2, before)
    assert "declares table 'login' several times" in done.err
    assert "several times" not in with_module("doctor", more=expiring).err
    assert with_module("maintain", "--once", more="script = old.grouped()").code == 0


def test_doctor_advises_no_build_for_a_table_that_needs_a_migration(db_0_6, with_module):
    coded = 'coded = old.coded(Index(c.email.lower(), name="lower"))'
    assert "was computed by code" in with_module("table", "build-index", "coded", "lower", more=coded).err
    found = " ".join(with_module("doctor", more=coded).out.split())
    assert "was computed by code" in found
    assert "build-index coded" not in found


def test_a_new_embedded_store_is_created(with_module, tmp_path):
    done = with_module("table", "store-schema", "--url", f"embedded://{tmp_path / 'new'}")
    assert (done.code, done.out) == (0, "grouped: schema stored\n")
