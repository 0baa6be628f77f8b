"""Deadlines shorter than a round trip, and clocks that jump, checked in virtual time."""

from collections.abc import Awaitable

import pytest

import pytikv
from pytikv.errors import DeadlineExceeded, Outcome
from pytikv.testing.sim import Link
from tests.simulation.fleet import PD, store_name
from tests.simulation.overload import LoadRun, errors_of
from tests.support.load_runs import within

RTT_S = 0.1
SLOW_LINK = Link(min_delay=RTT_S / 2, max_delay=RTT_S / 2)


async def cut_short(run: LoadRun, work: Awaitable[object], seconds: float) -> tuple[Outcome, float]:
    """Run `work` with a deadline that it cannot meet. Return the outcome and the duration."""
    began = run.now
    with pytest.raises(DeadlineExceeded) as caught, pytikv.deadline(seconds):
        await work
    return caught.value.outcome, run.now - began


def alone(seed: int = 1, **options: object) -> LoadRun:
    """A fleet with one client that sends nothing by itself."""
    return LoadRun(seed, clients=1, per_second=0.001, seconds=0.001, link=SLOW_LINK, options=options)


def test_a_deadline_shorter_than_a_round_trip() -> None:
    """The call ends exactly at the deadline. A write that was already sent is undetermined, and takes effect here."""
    seen: dict[str, object] = {}

    async def script(run: LoadRun) -> None:
        client = run.clients["client-0"]
        # After this write, the region is known and the connection is open.
        await client.put(b"a", b"old")
        seen["get"] = await cut_short(run, client.get(b"a"), RTT_S * 0.8)
        seen["put"] = await cut_short(run, client.put(b"a", b"new"), RTT_S * 0.8)
        seen["cas"] = await cut_short(run, client.compare_and_swap(b"b", None, b"1"), RTT_S * 0.8)
        began = run.now
        with pytikv.deadline(RTT_S * 1.1):
            seen["value"] = await client.get(b"a")
        seen["took"] = run.now - began

    alone().play(lambda run: within(run, "client-0", script(run)))
    outcomes = {name: seen[name] for name in ("get", "put", "cas")}
    assert {name: outcome for name, (outcome, _) in outcomes.items()} == {  # type: ignore[misc]
        "get": Outcome.NOT_APPLIED,
        "put": Outcome.UNDETERMINED,
        "cas": Outcome.UNDETERMINED,
    }
    for _, took in outcomes.values():  # type: ignore[misc]
        assert took == pytest.approx(RTT_S * 0.8, abs=1e-6)
    assert seen["value"] == b"new"
    assert seen["took"] == pytest.approx(RTT_S, abs=1e-6)


def test_an_expired_deadline_sends_nothing() -> None:
    seen: list[tuple[Outcome, float]] = []

    async def script(run: LoadRun) -> None:
        client = run.clients["client-0"]
        await client.put(b"a", b"old")
        before = len(run.arrivals(1))
        seen.append(await cut_short(run, client.put(b"a", b"new"), 0.0))
        await run.world.process("client-0").sleep(1)
        assert len(run.arrivals(1)) == before
        assert await client.get(b"a") == b"old"

    alone().play(lambda run: within(run, "client-0", script(run)))
    assert seen == [(Outcome.NOT_APPLIED, pytest.approx(0.0, abs=1e-6))]


@pytest.mark.long
def test_a_clock_that_jumps_changes_nothing() -> None:
    """The clocks of client, stores and PD jump by hours in both directions. No call is affected."""

    async def jump(run: LoadRun) -> None:
        for moment, hours in ((1, 5), (2, -5), (3, 1)):
            await run.until(moment)
            for name in ("client-0", "client-1", PD, *map(store_name, run.fleet.numbers)):
                run.world.process(name).clock_skew += hours * 3600

    async def wait(run: LoadRun) -> None:
        for moment in (1, 2, 3):
            await run.until(moment)

    calm, jumpy = (LoadRun(3, clients=2, per_second=100, seconds=4).play(script) for script in (wait, jump))
    assert errors_of(jumpy.answers) == {}
    assert calm.answers == jumpy.answers
