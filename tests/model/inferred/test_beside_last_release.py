"""What version 0.3.0 has stored, without facts about fields, is understood. It comes from the repository's history."""

import subprocess
import sys

import pytest

from pytikv.model import SchemaError, accept, apply, plan
from pytikv.model.catalog import leases
from tests.model.inferred.changed_tables import restart, running, table
from tests.support.releases import environment_of

pytestmark = [pytest.mark.long, pytest.mark.process]

PRELUDE = """
import dataclasses, sys, pytikv, pytikv.model
from pytikv.model.catalog import leases
leases.LEASE_S = 0.05
def table(**defaults):
    fields = [(name, type(default), default) for name, default in defaults.items()]
    return pytikv.model.Table("t", dataclasses.make_dataclass("Row", [("id", int), *fields]), key="id")
db = pytikv.TransactionClient.connect(sys.argv[1], strict=True)
"""


@pytest.fixture
def place(new_place, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.05)
    return new_place("served v1")


@pytest.fixture
def db(place):
    with place.connect() as client:
        yield client


@pytest.fixture
def run_release(place, tmp_path):
    def run(*lines):
        command = [sys.executable, "-c", "\n".join([PRELUDE, *lines, "db.close()"]), place.url]
        subprocess.run(command, cwd=tmp_path, env=environment_of("f4ee9b90", tmp_path), check=True, timeout=120)

    return run


def is_refused(db, **defaults):
    one = table(**{name: (type(default), default) for name, default in defaults.items()})
    return any(step.is_refused for step in plan(db, [one]))


def test_a_row_that_it_may_have_written_counts_as_lacking_fields_until_a_migration(db, run_release):
    service = running(db, table(quota=(int, 3)))
    run_release("one = table(quota=3)", "one.put(db, one.cls(2))")
    assert not is_refused(db, quota=5)

    for key in (3, 4):
        # Its `apply` clears the list of writers, so that shows no trace of the script.
        applies = "pytikv.model.apply(db, [table(quota=3)])" if key == 4 else ""
        run_release("one = table()", f"one.put(db, one.cls({key}))", applies)
        assert is_refused(db, quota=5)
        assert service.migrate(db).changed == 1
        assert not is_refused(db, quota=5)


def test_each_version_keeps_what_the_other_has_noted(db, run_release):
    run_release(
        "for one in (table(), table(tier='free')):",
        "    one.put(db, one.cls(1))",
    )
    assert is_refused(db, tier="trial")
    accept(db, [reviewed := table(tier=(str, "trial"))], ["t.tier"])
    running(db, reviewed)
    running(db, table(tier=(str, "trial"), age=(int, 0)))
    run_release(
        "for one in (table(tier='free'), table(tier='trial'), table(tier='free', credit=b'')):",
        "    one.update(db, 1, tier='gold')",
    )
    assert not is_refused(db, tier="trial", age=0, note="")
    assert is_refused(db, tier="trial", age=1)


def test_a_migration_keeps_a_field_that_it_has_written_since_apply(db, run_release):
    old = running(db, table(credit=(int, 0)))
    apply(db, [new := table()])
    run_release("table(credit=0).update(db, 1, credit=700)")
    new.migrate(db)
    assert old.get(db, 1).credit == 700


def test_a_class_that_it_has_let_in_goes_on_adding_rows_without_a_required_field(db, run_release):
    running(db, table(city=str, age=(int, 0)), city="Oslo")
    run_release("one = table(age=0)", "one.put(db, one.cls(2))")
    known, new = table(age=(int, 0)), table()
    for key in (3, 4):
        known.put(db, known.cls(key))
        with pytest.raises(SchemaError, match="without the field 'city'"):
            new.put(db, new.cls(5))
        # It rewrites the list of releases, which must still tell the two classes apart.
        run_release(f"one = table(age=0, extra{key}=0)", "one.get(db, 1)")
        restart(db)
