"""Clusters with cut links and slow stores: the checks pass while clients forward requests and divert reads."""

from collections import Counter

import pytest

from pytikv.client.connections.rpcs import Rpc
from pytikv.client.requests.failures import FailureHandler
from pytikv.errors import ConnectionFailed
from tests.simulation.raw_simulation import RawOptions
from tests.simulation.zones_simulation import _ZonesRaw, run_zones_raw, run_zones_txn
from tests.support.recording_sink import recorder
from tests.support.seed_order import starting_at

__all__ = ["recorder"]


@pytest.mark.long
def test_a_run_passes_and_replays_exactly():
    first, second = run_zones_raw(1), run_zones_raw(1)
    assert first.ok, first.describe()
    assert first.digest == second.digest


@pytest.mark.parametrize(("is_healed_meanwhile", "paused"), [(False, 1), (True, 0)])
def test_a_forwarder_freezes_in_later_storms_too(is_healed_meanwhile, paused):
    run = _ZonesRaw(0, RawOptions())
    with run.world as world:
        here, *servers = map(world.process, ("main", "pd", *run.cluster.stores))
        run.nemesis.heal()
        run.nemesis._freeze_forwarder(here)
        if is_healed_meanwhile:
            run.nemesis.heal()
        world.run(here.sleep(2.0))
        assert sum(server.paused for server in servers) == paused


@pytest.mark.long
@pytest.mark.parametrize("run", [run_zones_raw, run_zones_txn])
def test_histories_are_correct_with_forwarded_and_diverted_requests(run, recorder):
    faults, steps = set(), Counter()
    for seed in range(3):
        outcome = run(seed)
        assert outcome.ok, outcome.describe()
        faults |= outcome.faults.keys()
        steps.update(step.name if step.kind == "divert" else step.kind for _, step in recorder.steps)
        recorder.clear()
    assert {"link dropped", "link refused", "slow store", "forwarder frozen", "crash"} <= faults
    assert min(steps["forward"], steps["slow"], steps["unreachable"]) >= 10, steps


@pytest.mark.long
def test_a_store_that_is_elected_again_does_not_execute_a_write_of_its_earlier_term():
    outcome = run_zones_raw(282581103)
    assert outcome.ok, outcome.describe()


@pytest.mark.sim
@pytest.mark.long
def test_a_lost_forwarded_write_that_is_reported_as_not_applied_is_found(monkeypatch):
    honest = FailureHandler._on_lost_answer

    def careless(self, request, cause, **options):
        if request.rpc.is_write and request.region.leader.store.forwarder:
            raise ConnectionFailed(cause)
        honest(self, request, cause, **options)

    monkeypatch.setattr(FailureHandler, "_on_lost_answer", careless)
    outcomes = map(run_zones_raw, range(20))
    assert any(not outcome.ok for outcome in outcomes)


@pytest.mark.sim
@pytest.mark.long
def test_a_forwarded_write_that_is_repeated_and_returns_later_is_found(monkeypatch):
    careful = Rpc.may_repeat
    monkeypatch.setattr(Rpc, "may_repeat", lambda rpc, **facts: careful(rpc, **facts | {"is_forwarded": False}))
    assert any("has returned" in run_zones_raw(seed).describe() for seed in starting_at(1, 60))
