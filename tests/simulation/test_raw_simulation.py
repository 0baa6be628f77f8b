"""Raw data under simulated faults: histories are linearizable, runs replay, and planted mistakes are found."""

import dataclasses
import json
import os
import random
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from pytikv.client.connections import rpcs
from pytikv.client.connections.rpcs import Kind
from pytikv.client.raw.remote import RemoteRaw
from pytikv.client.requests import sender as request_sender
from pytikv.errors import ConnectionFailed
from pytikv.server.services import kv_service, pending_writes
from pytikv.testing.linearizability import Verdict
from tests.simulation import simulate
from tests.simulation.raw_simulation import RawOptions, RawOutcome, run_raw
from tests.support.seed_order import starting_at

MUTANT_SEEDS = 60
SEED_OF_AN_UNFLUSHED_READ = 37


def checked_run(seed: int) -> RawOutcome:
    outcome = run_raw(seed)
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["ok"] > outcome.options.keys
    return outcome


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20, 23))
def test_histories_are_linearizable(seed: int) -> None:
    checked_run(seed)


@pytest.mark.long
def test_histories_are_linearizable_although_enough_faults_occur() -> None:
    """All kinds of faults occur, responses are lost, and still most operations succeed."""
    outcomes = [checked_run(seed) for seed in range(12)]
    faults = {name for outcome in outcomes for name in outcome.faults}
    assert faults == {"crash", "pause", "partition", "break", "client death", "split"}
    counts = [outcome.counts() for outcome in outcomes]
    assert sum(c["undetermined"] for c in counts) > 30
    assert sum(c["failed"] for c in counts) > 10
    assert sum(c["ok"] for c in counts) > 1000


@pytest.mark.long
def test_a_seed_replays_exactly() -> None:
    first, second = run_raw(3), run_raw(3)
    assert first.digest == second.digest
    assert list(first.history.to_json_lines()) == list(second.history.to_json_lines())
    assert run_raw(4).digest != first.digest


@pytest.mark.long
@pytest.mark.process
def test_a_seed_replays_in_another_process() -> None:
    """The run does not depend on the addresses of objects or the order of sets."""
    code = "from tests.simulation.raw_simulation import run_raw; print(run_raw(5).digest)"
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=True)
        assert done.stdout.strip() == run_raw(5).digest


# --- planted mistakes ---


def first_violation(first_seed: int = 0, **fixed: Any) -> str:
    """Run seeds until one shows a violation, and return its description."""
    for seed in starting_at(first_seed, MUTANT_SEEDS):
        outcome = run_raw(seed, RawOptions.draw(seed, **fixed))
        assert outcome.error is None, outcome.describe()
        if outcome.report is not None and outcome.report.verdict is Verdict.VIOLATION:
            return outcome.describe()
    pytest.fail(f"{MUTANT_SEEDS} seeds did not find the mistake")


def test_server_that_responds_before_the_flush_is_found() -> None:
    assert "none of these can come next" in first_violation(1, sync=False)


@pytest.mark.sim
@pytest.mark.long
def test_server_that_returns_unflushed_data_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Writes wait for the disk, but reads do not wait for the writes that they see."""
    monkeypatch.setattr(pending_writes.PendingWrites, "gate", lambda self, key, body: body)
    monkeypatch.setattr(pending_writes.PendingWrites, "gate_all", lambda self, body: body)
    assert "get(" in first_violation(SEED_OF_AN_UNFLUSHED_READ)


@pytest.mark.sim
@pytest.mark.long
def test_server_that_reads_stale_data_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(1)
    answers: dict[bytes, Any] = {}
    honest = kv_service.KvService._raw_get

    def stale(self: kv_service.KvService, data: bytes) -> Any:
        if data not in answers or rng.random() < 0.7:
            answers[data] = honest(self, data)
        return answers[data]

    monkeypatch.setattr(kv_service.KvService, "_raw_get", stale)
    assert "get(" in first_violation(api_version="1")


@pytest.mark.sim
@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.long
def test_scan_that_skips_a_region_is_found(monkeypatch: pytest.MonkeyPatch, reverse: bool) -> None:
    honest = RemoteRaw.scan_page

    async def skipping(self: Any, span: Any, limit: int, **options: Any) -> Any:
        page = await honest(self, span, limit, **options)
        if (
            options["reverse"] is reverse and page.rest is not None and len(page.found.keys) < limit
        ):  # at a region's border
            return page._replace(rest=(await honest(self, page.rest, 100, **options)).rest)
        return page

    monkeypatch.setattr(RemoteRaw, "scan_page", skipping)
    assert "get(" in first_violation(3 if reverse else 4, keys=4)


def remake_kinds(monkeypatch: pytest.MonkeyPatch, kind_of: Callable[[str], Kind | None]) -> None:
    for name in dir(rpcs):
        rpc = getattr(rpcs, name)
        if isinstance(rpc, rpcs.Rpc) and (kind := kind_of(rpc.name)) is not None:
            monkeypatch.setattr(rpcs, name, dataclasses.replace(rpc, kind=kind))


@pytest.mark.sim
@pytest.mark.long
def test_client_that_repeats_a_compare_and_swap_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only compare-and-swaps are repeated after a lost response. Puts are not, so they cannot cause the violation."""

    def kind_of(name: str) -> Kind | None:
        if name == "RawCompareAndSwap":
            return Kind.PUT
        return Kind.SWAP if name in ("RawPut", "RawDelete", "RawBatchPut") else None

    remake_kinds(monkeypatch, kind_of)
    assert "cas(" in first_violation(13, retry_lost_writes=True)


@pytest.mark.long
def test_repeated_puts_are_not_linearizable_as_documented() -> None:
    first_violation(42, retry_lost_writes=True)


@pytest.mark.sim
@pytest.mark.long
def test_client_that_reports_a_lost_write_as_not_applied_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def careless(self: Any, request: Any, cause: str, *, is_timeout: bool = False) -> None:
        if request.rpc.is_write:
            raise ConnectionFailed(cause)  # its outcome is NOT_APPLIED

    monkeypatch.setattr(request_sender.RequestSender, "_on_lost_answer", careless)
    first_violation()


# --- the command ---


@pytest.mark.long
def test_command_passes(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulate, "_LOG_EVERY_S", 0.0)
    assert simulate.main(["--kind", "raw", "--seeds", "4", "--jobs", "1", "--json"]) == 0
    out, err = capsys.readouterr()
    record = json.loads(out)
    assert [line.split(" failed")[0] for line in err.splitlines()] == [f"{n} of 4, 0" for n in range(1, 5)]
    assert (record["seeds"], record["failed"]) == (4, [])
    assert record["totals"]["raw ok"] > 100
    assert simulate.main(["--kind", "raw", "--seeds", "1"]) == 0
    assert "1 seeds in" in capsys.readouterr().out


@pytest.mark.long
def test_command_can_be_interrupted_and_continued(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def run(seed: int) -> RawOutcome:
        if seed == 7:
            raise KeyboardInterrupt
        return run_raw(seed)

    monkeypatch.setitem(simulate.KINDS, "raw", run)
    assert simulate.main(["--kind", "raw", "--start", "6", "--seeds", "3", "--jobs", "1"]) == 130
    out, _ = capsys.readouterr()
    assert out.startswith("1 seeds in ")
    assert "continue with --start 7" in out


@pytest.mark.long
def test_command_prints_a_failing_seed_that_replays(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pending_writes.PendingWrites, "gate", lambda self, key, body: body)
    monkeypatch.setattr(pending_writes.PendingWrites, "gate_all", lambda self, body: body)
    failing = next(seed for seed in starting_at(SEED_OF_AN_UNFLUSHED_READ, MUTANT_SEEDS) if not run_raw(seed).ok)
    assert simulate.main(["--kind", "raw", "--start", str(max(failing - 1, 0)), "--seeds", "3", "--jobs", "1"]) == 1
    out, err = capsys.readouterr()
    assert "FAILED: seeds raw " in out
    replay = next(line for line in err.splitlines() if line.startswith("replay: "))
    seed = replay.rsplit(" ", 1)[1]
    assert simulate.main(["--kind", "raw", "--seed", seed, "--history"]) == 1
    out, err = capsys.readouterr()
    assert "violation" in err
    assert "digest" in err
    assert json.loads(out.splitlines()[0])["invoked"] == 1
