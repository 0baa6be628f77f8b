"""A process of a release races on one rule with this version. It runs from the history."""

import json
import subprocess
import sys
import threading

import pytest

from pytikv import Outcome
from tests.client.txn.retries.retrying_call import one_rule
from tests.simulation.serial_history import Played, Scan, Write, replay
from tests.support.releases import RELEASES, environment_of
from tests.support.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.process, pytest.mark.timeout(300)]

COMMITS = 25


def played(commit):
    found = [(key.encode(), b"booked") for key in commit["found"]]
    scan = Scan(one_rule.START, one_rule.END, reverse=False, keys_only=False, wanted=None, found=found)
    write = Write(commit["key"].encode(), b"booked" if commit["is_put"] else None)
    return Played(
        {"isolation": "serializable"}, commit["start_ts"], [scan, write], Outcome.APPLIED, commit["commit_ts"]
    )


@pytest.mark.parametrize("release", ["0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_the_common_history_is_serializable(new_place, tmp_path, recorder, release):
    place, old, new = new_place("served"), [], []

    def turn_locks():
        steps = (step for record, step in list(recorder.steps) if record.method == "txn_turn")
        return sum(step.name == "KvPessimisticLock" for step in steps)

    command = [sys.executable, one_rule.__file__, place.url]
    environment = environment_of(dict(RELEASES)[release], tmp_path)
    with subprocess.Popen(
        command, cwd=tmp_path, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as other:
        assert json.loads(other.stdout.readline()) == release
        reader = threading.Thread(target=lambda: old.extend(map(json.loads, other.stdout)))
        reader.start()
        try:
            until(lambda: old, 60)
            with one_rule.racing(place.url, "new", new.append):
                until(lambda: new, 60)
                # Both versions must get through while the other one is running.
                wanted = len(old) + COMMITS
                until(lambda: len(old) >= wanted and len(new) >= COMMITS and turn_locks(), 180)
        finally:
            other.stdin.close()
            reader.join()
    assert other.returncode == 0

    with place.connect() as db:
        last = dict(db.snapshot().scan())
    assert replay([played(commit) for commit in old + new], last) == []
    assert max(len(commit["found"]) for commit in old + new) == one_rule.PLACES
