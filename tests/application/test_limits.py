"""The list of inner limits is complete, and reaches the code that uses them."""

import fnmatch

import pytest

from pytikv.client.txn.batches import step_size
from pytikv.model.queries.running import plan_race
from pytikv.model.storage import walk
from tests.application import limits


@pytest.mark.long
def test_every_number_is_listed():
    listed = [(package, name) for package, names in limits.TINY.items() for name in names]
    listed += [(package, name) for some in limits.FIXED.values() for package in some for name in some[package].split()]

    def is_listed(module, name):
        return any(
            fnmatch.fnmatchcase(name, pattern) for package, pattern in listed if limits.is_within(module, package)
        )

    unlisted = [f"{module}.{name}" for module, name in limits.constants() if not is_listed(module, name)]
    assert not unlisted, f"add these to TINY or FIXED in {limits.__file__}: {unlisted}"


def test_a_limit_changes_where_it_is_imported_and_in_what_is_computed_from_it():
    def values():
        return step_size.STEP_BYTES, walk.STEP_BYTES, walk._AIM_BYTES

    before = values()
    with limits.applied({"client.txn.batches.STEP_BYTES": 400}):
        assert values() == (400, 400, 300)
    assert values() == before


def test_fields_of_one_constant_change_together():
    with limits.applied({"model.queries.TUNING:spare_rows": 1, "model.queries.TUNING:row_bytes": 2}):
        assert plan_race.RaceTuning(spare_rows=1, row_bytes=2) == plan_race.TUNING
    assert plan_race.RaceTuning() == plan_race.TUNING


def test_a_limit_that_is_gone_fails_every_run(monkeypatch):
    monkeypatch.setitem(limits.TINY, "jobs", {"KEPT_BYTES": (1,)})
    with pytest.raises(LookupError, match="jobs has no constant KEPT_BYTES"), limits.applied({}):
        pass
