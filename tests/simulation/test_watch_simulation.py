"""Watches under simulated faults deliver exactly what was committed, and some seed finds each planted mistake."""

import pytest

from pytikv import AsyncTransactionClient
from pytikv.client.txn import watching
from pytikv.client.txn.admin import range_deletes
from pytikv.client.watch import feed, watch
from pytikv.client.watch.feed import Stalls
from pytikv.client.watch.frontier import Frontier
from pytikv.server.feed.hub import LostLocks
from pytikv.server.feed.rows import RangeRows
from tests.simulation import watch_simulation
from tests.simulation.txn_simulation import _TxnNemesis
from tests.simulation.watch_simulation import draw_watch_options, run_cluster_watch, run_watch

SHORT = {"operations": 8, "clients": 2, "pause_seconds": 0.3, "max_delay_seconds": 0.02, "break_chance": 0.0}
CALM = SHORT | {"fault_every_seconds": 1.5, "fault_lasts_seconds": 0.05, "pause_seconds": 0.05}
STORMY = SHORT | {"fault_every_seconds": 0.1, "fault_lasts_seconds": 0.05, "storm_seconds": 10.0}


def short_run(seed, options=STORMY, **consumers):
    return run_watch(seed, draw_watch_options(seed, **options), **consumers)


@pytest.mark.long
def test_watches_deliver_the_committed_versions():
    outcomes = [short_run(seed) for seed in range(3)]
    for outcome in outcomes:
        assert outcome.ok, outcome.describe()
    faults = {name for outcome in outcomes for name in outcome.faults}
    assert faults >= {"consumer death", "paused reader", "silent subscription", "full quota", "split", "crash", "break"}
    assert sum(outcome.counts()["changes"] for outcome in outcomes) > 50


@pytest.mark.long
def test_garbage_is_collected_beside_the_watches(monkeypatch):
    life_times = []
    gc = AsyncTransactionClient.gc

    async def noted_gc(self, *, life_time):
        life_times.append(life_time)
        return await gc(self, life_time=life_time)

    monkeypatch.setattr(AsyncTransactionClient, "gc", noted_gc)
    outcome = short_run(0, CALM | {"gc": True})
    assert outcome.ok, outcome.describe()
    # The collection that ends some runs has the life time 0.
    assert any(life_times)


def test_lost_history_is_reported(monkeypatch):
    monkeypatch.setattr(watch_simulation, "_LAST_COLLECTION", 1.0)
    # A consumer that is back before the collection loses nothing.
    monkeypatch.setattr(watch_simulation, "_OUTAGES_S", (5.0,))
    outcome = short_run(0, CALM, keeps=False, handle_seconds=0.5)
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["losses of history"] > 0


@pytest.mark.long
def test_watches_deliver_the_committed_versions_of_a_cluster():
    outcome = run_cluster_watch(1, draw_watch_options(1, **STORMY))
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["changes"] > 0
    assert "leader moved" in outcome.faults


@pytest.mark.long
def test_watches_deliver_the_same_if_no_resolved_timestamp_ever_advances(monkeypatch):
    monkeypatch.setattr(LostLocks, "oldest", lambda locks, bounds: 1)
    outcome = short_run(0)
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["changes"] > 0


@pytest.mark.long
def test_a_seed_replays_exactly():
    assert short_run(1, CALM).digest == short_run(1, CALM).digest


# --- planted mistakes ---


def is_found(text, options=STORMY, **consumers):
    """Tell whether a run fails with this text. One of the first seeds usually does."""
    return any(text in short_run(seed, options, **consumers).describe() for seed in range(20))


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.breaks_watches
def test_a_lost_row_is_found(monkeypatch, ordered):
    scan = RangeRows.scan

    def without_the_first_row(self, snapshot, checkpoint_ts):
        return [row for row in scan(self, snapshot, checkpoint_ts) if row is not None][1:]

    monkeypatch.setattr(RangeRows, "scan", without_the_first_row)
    assert is_found("where the store has", ordered=ordered, by_transaction=False)


@pytest.mark.long
def test_range_deletes_of_many_steps_survive_faults(monkeypatch):
    monkeypatch.setattr(watch_simulation, "_DELETER_SHARE", 1.0)
    monkeypatch.setattr(range_deletes, "_MOST_PAIRS", 2)
    outcomes = [short_run(seed, start=b"a", end=b"c") for seed in range(3)]
    for outcome in outcomes:
        assert outcome.ok, outcome.describe()
        deliveries = [delivery for consumer in outcome.consumers for delivery in consumer.deliveries]
        changes = [change for delivery in deliveries for change in delivery.changes]
        assert any(change.key.startswith(b"a+") and change.value is None for change in changes)


@pytest.mark.sim
@pytest.mark.long
def test_a_range_delete_that_skips_a_key_is_found(monkeypatch):
    delete_first = range_deletes.delete_first

    async def without_the_first_key(txn, start, *limits):
        return await delete_first(txn, start + b"\0", *limits)

    monkeypatch.setattr(watch_simulation, "_DELETER_SHARE", 1.0)
    monkeypatch.setattr(range_deletes, "delete_first", without_the_first_key)
    assert is_found("after delete_range")


@pytest.mark.sim
@pytest.mark.long
def test_a_missing_barrier_is_found(monkeypatch):
    async def forget(*_):
        pass

    monkeypatch.setattr(watching._History, "set_barrier", forget)
    monkeypatch.setattr(watch_simulation, "_LAST_COLLECTION", 1.0)
    assert is_found("history was lost in spite of keep", CALM, keeps=True)


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.breaks_watches
def test_a_hole_after_garbage_collection_is_found(monkeypatch):
    monkeypatch.setattr(feed, "_check_history", lambda ts, safe_point: None)
    monkeypatch.setattr(watch_simulation, "_LAST_COLLECTION", 1.0)
    assert is_found("where the store has", CALM, keeps=False, handle_seconds=0.5)


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.breaks_watches
def test_subscribing_again_from_a_commit_timestamp_is_found(monkeypatch):
    end = Frontier.end

    def after_the_newest_commit(self, part):
        part.resolved = max([part.resolved, *(version[0] for one in self.parts for version in one.versions)])
        end(self, part)

    monkeypatch.setattr(Frontier, "end", after_the_newest_commit)
    monkeypatch.setattr(_TxnNemesis, "actions", lambda self: [(self._break_connections, 20)])
    assert is_found("where the store has", STORMY | {"pause_seconds": 0.05, "clients": 4}, ordered=True)


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.breaks_watches
def test_restarting_from_a_commit_timestamp_is_found(monkeypatch):
    changes_of = watch.changes_of

    def with_their_commit_timestamps(*arguments, **options):
        changes = changes_of(*arguments, **options)
        return type(changes)(change._replace(resume_ts=change.commit_ts) for change in changes)

    monkeypatch.setattr(watch, "changes_of", with_their_commit_timestamps)
    assert is_found("none of a consumer's", ordered=False, by_transaction=False, store_share=1.0, handle_seconds=0.5)


@pytest.mark.sim
@pytest.mark.long
def test_a_watch_that_waits_for_a_dead_client_is_found(monkeypatch):
    async def ignore(self):
        pass

    monkeypatch.setattr(Stalls, "look", ignore)
    monkeypatch.setattr(watch_simulation, "_CATCH_UP_S", 40.0)
    assert is_found("has not caught up", CALM | {"gc": False, "one_pc_share": 0.0})
