"""The machine of a store dies. It refuses no connection, so every attempt to reach it takes long."""

from collections.abc import Coroutine
from typing import Any

import pytest


class Outage:
    """Store 1 is silent. `background` has the work that the client left for later."""

    def __init__(self, model: Any) -> None:
        self.model = model
        self.probes = 0
        self.background: list[Coroutine[Any, Any, None]] = []
        model.is_alive = self.is_alive
        model.rt.spawn = self.spawn

    def spawn(self, coroutine: Coroutine[Any, Any, None], *, name: str) -> None:
        if "health" in name:
            self.background.append(coroutine)
        else:
            # PD responds at once.
            self.model.rt.run(coroutine)

    async def is_alive(self, address: str, deadline: float) -> bool:
        self.probes += 1
        if address in self.model.refused:
            self.model.rt.clock = deadline
            return False
        return True

    def begin(self) -> None:
        self.model.refused.add("store1:20160")

    def end(self) -> None:
        self.model.refused.clear()

    def run_background(self) -> None:
        while self.background:
            self.model.rt.run(self.background.pop())


@pytest.fixture
def outage(model: Any) -> Any:
    outage = Outage(model)
    yield outage
    for coroutine in outage.background:
        coroutine.close()


@pytest.mark.parametrize("operation", ["get", "put"])
def test_a_leader_that_responded_is_remembered(model: Any, outage: Outage, operation: str) -> None:
    kv = model.client(timeout=8.0)
    kv.put(b"k", b"1")
    model.regions[0].leader = 2
    outage.begin()
    for _ in range(5):
        getattr(kv, operation)(*(b"k", b"2")[: 1 if operation == "get" else 2])
        outage.run_background()
        # This is longer than a store is avoided.
        model.rt.clock += 60.0
    assert outage.probes == 0
    assert set(model.addresses()[1:]) == {"store2"}


@pytest.mark.parametrize("replica_read", ["leader", "mixed"])
def test_no_call_waits_for_a_store_that_was_dead(model: Any, outage: Outage, replica_read: str) -> None:
    for letter in b"bcdefghij":
        model.split(bytes([letter]))
    kv = model.client(timeout=8.0, replica_read=replica_read)
    for letter in b"abcdefghij":
        kv.get(bytes([letter]))
    for region in model.regions:
        region.leader = 2
    outage.begin()
    for letter in b"abcdefghij":
        began = model.rt.now()
        kv.get(bytes([letter]))
        assert model.rt.now() - began < 0.3
        outage.run_background()
        model.rt.clock += 60.0
    assert outage.probes > 0


@pytest.mark.parametrize("replica_read", ["leader", "mixed"])
def test_a_store_that_is_back_is_used_again(model: Any, outage: Outage, replica_read: str) -> None:
    kv = model.client(timeout=8.0, replica_read=replica_read)
    kv.get(b"k")
    outage.begin()
    model.regions[0].leader = 2
    for _ in range(20):
        kv.get(b"k")
    model.regions[0].leader = 1
    outage.end()
    model.rt.clock += 60.0
    model.calls.clear()
    for _ in range(20):
        kv.get(b"k")
        outage.run_background()
    assert "store1" in model.addresses()[-10:]
    assert model.cluster.stores.entry(1).failures == 0


@pytest.mark.parametrize("election_s", [0.1, 1.0, 3.0, 6.5, 10.0])
def test_the_end_of_an_election_is_noticed_soon(model: Any, election_s: float) -> None:
    """Until then, the followers still name the dead leader."""
    kv = model.client(timeout=30.0)
    kv.put(b"k", b"1")
    model.refused.add("store1:20160")
    ends_at = model.rt.now() + election_s

    def elect(address: str, name: str, request: Any) -> None:
        if model.rt.now() >= ends_at:
            model.regions[0].leader = 2

    model.fault = elect
    kv.put(b"k", b"2")
    assert model.rt.now() - ends_at < 1.7
    assert len(model.calls) < 20 + 20 * election_s
