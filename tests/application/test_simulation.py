"""The fixed seeds of the simulation, and proof that it notices faults."""

import asyncio
import collections
import json
import re
from pathlib import Path

import pytest

from pytikv import AsyncTransaction
from pytikv.client.txn.serializable import read_log
from pytikv.client.txn.state.appends import Appends
from pytikv.client.txn.writes.coordinator import CommitCoordinator
from tests.application import runs
from tests.application.runs import run_app, run_at, run_focused, seed_with
from tests.application.workload.focus import APPLICATION, CONFLICTS, JOBS, LOGS, WRITES, Focus
from tests.simulate import KINDS
from tests.simulation import simulate
from tests.support.seed_order import starting_at


@pytest.fixture
def short_runs(monkeypatch):
    monkeypatch.setattr(runs, "APPLICATION", Focus({"releases": 0}, pieces_of_work=5))


@pytest.mark.usefixtures("short_runs")
def test_a_short_run_agrees_with_the_truth():
    outcome = run_app(0)
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["answers"] > 5


@pytest.mark.long
@pytest.mark.parametrize(
    ("faults", "tables"),
    [
        (False, 1),
        pytest.param(False, 3, marks=pytest.mark.sim),
        pytest.param(True, 2, marks=pytest.mark.sim),
        (True, 3),
    ],
)
def test_an_application_agrees_with_the_truth(faults, tables):
    outcome = run_app(seed_with(APPLICATION, releases=False, faults=faults, tables=tables))
    assert outcome.ok, outcome.describe()


@pytest.mark.parametrize(
    ("faults", "tables", "clients"),
    [(False, 1, 1), (False, 2, 1), (False, 3, 1), (False, 1, 2), (False, 3, 2), (True, 2, 2)],
)
@pytest.mark.parametrize(
    ("focus", "start"), [(WRITES, 100), (CONFLICTS, 200), (JOBS, 300)], ids=["writes", "conflicts", "jobs"]
)
def test_a_focused_seed_agrees_with_the_truth(focus, start, faults, tables, clients):
    outcome = run_focused(focus, seed_with(focus, start, faults=faults, tables=tables, clients=clients))
    assert outcome.ok, outcome.describe()


@pytest.mark.parametrize(("faults", "clients"), [(False, 2), (True, 1), (True, 3), (False, 5)])
def test_a_log_agrees_with_the_commits(faults, clients):
    outcome = run_focused(LOGS, seed_with(LOGS, faults=faults, clients=clients))
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["log entries"] > 5


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.parametrize(
    ("owner", "name", "fault", "message"),
    [
        (Appends, "holds_until", lambda _: 1 << 63, "these entries were committed"),
        (CommitCoordinator, "_stamp", lambda coordinator: coordinator.own_id, "is earlier in the log"),
    ],
    ids=["no window", "the id as the stamp"],
)
def test_some_seed_finds_a_fault_of_the_log(monkeypatch, owner, name, fault, message):
    monkeypatch.setattr(owner, name, fault)
    assert any(message in KINDS["logs"](seed).describe() for seed in starting_at(3, 100))


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", ["served v1", "served v2"])
def test_applications_agree_with_the_truth_in_real_time(new_place, kind):
    place = new_place(kind)
    first = 100 * place.options["api_version"]
    for seed in range(first, first + (5 if place.is_real else 1)):
        app = asyncio.run(run_at(place.url, seed, **place.options))
        assert app.counts["commits"] > 5


@pytest.mark.long
@pytest.mark.usefixtures("short_runs")
@pytest.mark.parametrize("kind", ["app", "jobs"])
def test_a_seed_repeats_its_run(kind):
    first, second = KINDS[kind](3), KINDS[kind](3)
    assert first.digest == second.digest
    assert list(first.history_lines()) == list(second.history_lines())


@pytest.mark.sim
@pytest.mark.long
def test_some_seed_finds_a_range_that_is_kept_only_by_a_losing_path(monkeypatch):
    def fold_into_the_page(room, page, is_void):
        room._page_bytes -= page.size
        room._folded = room._folded or collections.defaultdict(read_log.RangeSet)
        page._folded = page.fold(room._folded)

    monkeypatch.setattr(read_log._MemoryBudget, "_fold", fold_into_the_page)
    outcomes = map(KINDS["conflicts"], starting_at(29, 500))
    failed = next(outcome for outcome in outcomes if not outcome.ok)
    text = failed.describe()
    assert re.search(r"(?s)^seed \d+.*KEPT_BYTES.* = Table\(.*commit_ts.*found: .*expected: ", text)
    assert text.count("start_ts") <= 5 < len(failed.history)


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.usefixtures("short_runs")
def test_some_seed_finds_a_commit_that_silently_rolls_back(monkeypatch):
    commit = AsyncTransaction.commit

    def lose(txn):
        is_explicit = txn._writes.retry is None and txn._options.isolation == "serializable"
        return txn.rollback() if is_explicit else commit(txn)

    monkeypatch.setattr(AsyncTransaction, "commit", lose)
    assert any("its writes are lost" in run_app(seed).describe() for seed in range(30))


@pytest.mark.long
@pytest.mark.usefixtures("short_runs")
def test_the_command_stops_at_an_unexpected_error_and_says_how_to_repeat_it(monkeypatch, capsys):
    monkeypatch.setattr("pytikv.model.Select.all", lambda query, txn: 1 / 0)
    assert simulate.main(["--kind", "app", "--jobs", "1", "--fail-fast", "--json"], kinds=KINDS, command="sim") == 1
    out, err = capsys.readouterr()
    assert json.loads(out)["seeds"] == 1
    assert re.search(r"(?s)ZeroDivisionError.*\.all\(txn\)+  # raised this.*replay: sim --kind app --seed 0", err)


@pytest.mark.long
@pytest.mark.usefixtures("short_runs")
def test_the_command_stops_when_its_cpu_time_is_used(monkeypatch, capsys):
    monkeypatch.setattr(simulate.time, "process_time", iter(range(0, 1000, 10)).__next__)
    assert simulate.main(["--kind", "app", "--jobs", "1", "--start", "7", "--cpu-seconds", "15"], kinds=KINDS) == 0
    assert "stopped after 20 s of CPU; continue with --start 9" in capsys.readouterr().out


def test_the_truth_shares_no_code_with_pytikv():
    folders = [Path(__file__).with_name(name) for name in ("truth", "workload")]
    sources = [path.read_text() for folder in folders for path in folder.glob("*.py")]
    imported = set(re.findall(r"(?m)^ *(?:from|import) (pytikv|tests\.\w+(?:\.\w+)?)", "".join(sources)))
    assert imported == {"tests.application.truth", "tests.application.workload"}
