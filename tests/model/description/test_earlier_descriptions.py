"""Descriptions of 87a67ec4 open, and its programs run beside those of this version."""

import dataclasses
import json
import subprocess
import sys

import pytest

import pytikv
from pytikv.model import RowError, Table, apply, plan
from tests.support import earlier_release
from tests.support.earlier_release import act, listed, tables
from tests.support.releases import environment_of
from tests.support.sample_paths import EARLIER_DESCRIPTIONS
from tests.support.user_releases import NAME, release
from tests.support.waivers import waived

NAMES = ["plain", "model", "checked", "tagged", "peer"]


@pytest.fixture
def restored(db, monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)
    pairs = json.loads(EARLIER_DESCRIPTIONS.read_text())
    db.run(lambda txn: txn.batch_put({bytes.fromhex(key): bytes.fromhex(value) for key, value in pairs.items()}))
    return db


@waived
@pytest.mark.long(on_tikv=True)
def test_the_first_plan_lists_only_the_description_for_unchanged_classes(restored):
    for action in ("read", "write"):
        act(restored, action)
        assert listed(restored) == {name: ["describe"] for name in NAMES}
    assert {step.when for step in plan(restored, [table for table, _ in tables()])} == {"before"}
    act(restored, "apply")
    assert listed(restored) == {name: [] for name in NAMES}


def test_what_an_earlier_description_has_is_still_compared(restored):
    fields = [("id", int), ("count", int | None), ("size", int, 3)]
    changed = Table("checked", dataclasses.make_dataclass("Checked", fields), key="id", codec="msgpack")
    assert [step.subject for step in plan(restored, [changed]) if step.action == "unsafe"] == ["checked.count"]


def test_an_upgrade_in_an_earlier_description_is_remembered(restored):
    (table, record), *_ = tables()
    Table("plain", table.cls, key="id", version=1).put(restored, record)
    with pytest.raises(RowError, match=r"needs upgrade\[1\]"):
        Table("plain", table.cls, key="id", version=2).get(restored, 1)


@pytest.fixture
def old_program(tmp_path):
    """Return a function that runs the real code of 87a67ec4."""
    environment = environment_of("87a67ec4", tmp_path)

    def run(*arguments):
        done = subprocess.run(
            [sys.executable, "-P", *arguments], env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        assert str(tmp_path) in done.stdout

    return run


OLD_APPLY = """
import dataclasses, sys, pytikv
from pytikv.model import Table, apply
with pytikv.TransactionClient.connect(sys.argv[1]) as db:
    apply(db, [Table("user", dataclasses.make_dataclass("User", [("id", int), ("age", int, 0)]), key="id", version=1)])
print(pytikv.__file__)
"""


@waived
@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_earlier_release_runs_beside_this_one(old_program, new_place):
    program, url = earlier_release.__file__, new_place("served v1").url
    with pytikv.TransactionClient.connect(url) as db:
        old_program(program, url, "write")
        act(db, "write")
        act(db, "apply")
        old_program(program, url, "write")
        act(db, "write")
        assert listed(db) == {name: [] for name in NAMES}

        # Its `apply` replaces a description, and keeps what the catalog remembers.
        for table in (release(NAME), release()):
            apply(db, [table])
        old_program("-c", OLD_APPLY, url)
        assert [step.name for step in plan(db, [release(("age", int, 0), NAME)]) if step.action == "unsafe"] == ["name"]
