"""The reviews, releases and references that version 0.3.0 has stored keep their meaning.

`python -m tests.model.inferred.test_released_sample` printed `released_sample.json` with that version. Do not renew it.
"""

import datetime
import json

import pytest
import time_machine

import pytikv
from pytikv.model import ReferenceViolation, SchemaError, Table, accept, plan
from tests.support.released_classes import release
from tests.support.sample_paths import REVIEWS_0_3

WRITTEN = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)


def write(db):
    teams, members = release("free")
    teams.put(db, teams.cls(1, "owls"))
    members.put(db, members.cls(1, team=1))
    for tier in ("trial", "gold"):
        teams, _ = release(tier)
        accept(db, [teams], ["sample_team.plan"])
        teams.update(db, 1, name="owls")
    accept(db, [release("reviewed")[0]], ["sample_team.plan"])


@pytest.fixture
def restored(db):
    pairs = json.loads(REVIEWS_0_3.read_text())
    db.run(lambda txn: txn.batch_put({bytes.fromhex(key): bytes.fromhex(value) for key, value in pairs.items()}))
    return db


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("tier", ["free", "trial", "gold", "reviewed"])
def test_a_release_that_has_run_or_was_reviewed_is_let_in(restored, tier):
    teams, _ = release(tier)
    assert not any(step.is_refused for step in plan(restored, [teams]))
    assert teams.update(restored, 1, name="larks") == teams.cls(1, "larks", "free")


def test_a_new_release_is_compared_with_the_last_writer(restored):
    with pytest.raises(SchemaError, match="its default was 'gold'"):
        release("other")[0].get(restored, 1)


def test_the_reference_holds_for_a_program_that_declares_only_the_parent(restored):
    teams, members = release("gold")
    assert members.get(restored, 1).saved.date() == WRITTEN.date()
    with pytest.raises(ReferenceViolation):
        Table("sample_team", teams.cls, key="id").delete(restored, 1)


if __name__ == "__main__":
    with time_machine.travel(WRITTEN), pytikv.TransactionClient.connect("embedded://:memory:") as client:
        write(client)
        print(json.dumps({key.hex(): value.hex() for key, value in client.snapshot().scan(b"", b"\xff")}, indent=1))
