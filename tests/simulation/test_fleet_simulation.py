"""Raw data on several stores under faults, with protected clients: histories are linearizable, mistakes are found."""

import random
from typing import Any

import pytest

from pytikv.client.requests import sender as request_sender
from pytikv.codec.envelope import varint
from pytikv.errors import ConnectionFailed
from pytikv.server.services import kv_service
from pytikv.testing.linearizability import Verdict
from tests.simulation.fleet_simulation import FleetOptions, run_fleet

SEEDS = range(8)
MUTANT_SEEDS = 60


@pytest.mark.long
def test_histories_are_linearizable_although_enough_faults_occur() -> None:
    """All kinds of faults occur, all kinds of protection are used, and still most operations succeed."""
    outcomes = [run_fleet(seed) for seed in SEEDS]
    for outcome in outcomes:
        assert outcome.ok, outcome.describe()
        assert outcome.counts()["ok"] > outcome.options.keys
    assert {name for outcome in outcomes for name in outcome.faults} == {
        *("crash", "pause", "slow store", "silent store", "partition", "break", "leader moved", "split"),
        *("PD brown-out", "client death"),
    }
    drawn = {name for seed in SEEDS for name, _ in FleetOptions.draw(seed).guards}
    assert drawn == {"hedge_after_ms", "replica_read", "breaker", "bulkhead", "adaptive_limit", "retry_budget"}
    counts = [outcome.counts() for outcome in outcomes]
    assert sum(count["undetermined"] for count in counts) > 30
    assert sum(count["failed"] for count in counts) > 10
    assert sum(count["ok"] for count in counts) > 1000


@pytest.mark.long
def test_a_seed_replays_exactly() -> None:
    first, second, other = (run_fleet(seed, FleetOptions.draw(seed, operations=12)) for seed in (3, 3, 4))
    assert first.digest == second.digest
    assert list(first.history.to_json_lines()) == list(second.history.to_json_lines())
    assert other.digest != first.digest


# --- planted mistakes ---


def first_violation(**fixed: Any) -> str:
    """Run seeds until one shows a violation, and return its description."""
    for seed in range(MUTANT_SEEDS):
        outcome = run_fleet(seed, FleetOptions.draw(seed, **fixed))
        assert outcome.error is None, outcome.describe()
        if outcome.report is not None and outcome.report.verdict is Verdict.VIOLATION:
            return outcome.describe()
    pytest.fail(f"{MUTANT_SEEDS} seeds did not find the mistake")


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.parametrize("guards", [(("replica_read", "mixed"),), (("hedge_after_ms", 1.0), ("hedge_ratio", 1.0))])
def test_a_lagging_replica_is_found(monkeypatch: pytest.MonkeyPatch, guards: tuple[tuple[str, Any], ...]) -> None:
    """This proves that reads, including hedged reads, are sent to replicas and checked."""
    rng = random.Random(1)
    answers: dict[bytes, Any] = {}
    honest = kv_service.KvService._raw_get
    replica_read = b"\x60\x01"  # the context's field 12: true

    def lagging(self: kv_service.KvService, data: bytes) -> Any:
        if replica_read not in data:
            return honest(self, data)
        if data not in answers or rng.random() < 0.5:
            answers[data] = honest(self, data)
        return answers[data]

    assert varint(12 << 3) == replica_read[:1]
    monkeypatch.setattr(kv_service.KvService, "_raw_get", lagging)
    assert "get(" in first_violation(api_version="1", guards=guards)


def test_a_client_that_reports_a_lost_write_as_not_applied_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def careless(self: Any, request: Any, cause: str, *, is_timeout: bool = False) -> None:
        if request.rpc.is_write:
            raise ConnectionFailed(cause)  # its outcome is NOT_APPLIED

    monkeypatch.setattr(request_sender.RequestSender, "_on_lost_answer", careless)
    first_violation()
