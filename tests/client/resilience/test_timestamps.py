"""Calls share the requests for timestamps. A short deadline must not harm the others, nor hide a silent PD."""

import dataclasses
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import pytikv
from pytikv.errors import TikvError
from pytikv.testing.sim import Link, World
from tests.simulation.fleet import PD, URL, Fleet
from tests.simulation.simulated import ignore_leftovers

CLIENT = "client"


@dataclasses.dataclass(frozen=True, slots=True)
class Call:
    """A call for a timestamp: when it began, how long it took, and the name of its error or nothing."""

    began: float
    seconds: float
    error: str


class Service:
    """A process with one client, whose calls for timestamps begin at their scheduled time."""

    def __init__(self, *, link: Link | None = None, **options: Any) -> None:
        self.world = World(3, link=link)
        self.calls: dict[float, list[Call]] = {}
        """The calls by their time limit."""
        self._options = options
        self._is_over = False

    def play(self, script: Callable[[Service], Awaitable[None]]) -> Service:
        """Connect, run `script` in the client's process, and close the client."""
        with ignore_leftovers(self.world), self.world:
            Fleet(self.world).start()
            self.world.run(self._main(script))
        return self

    async def _main(self, script: Callable[[Service], Awaitable[None]]) -> None:
        self.world.process(CLIENT).spawn(self._work(script), name="work")
        while not self._is_over:
            await self.world.process("main").sleep(0.1)

    async def _work(self, script: Callable[[Service], Awaitable[None]]) -> None:
        self._client = await pytikv.AsyncTransactionClient._open(self.world.process(CLIENT), URL, self._options)
        try:
            await script(self)
            await self._client.close()
        finally:
            self._is_over = True

    async def load(self, seconds: float, *limits: float) -> None:
        """Begin a call with each time limit every 20 ms, and wait until all have ended."""
        rt = self.world.process(CLIENT)
        end = rt.now() + seconds
        running = []
        while rt.now() < end:
            running += [rt.spawn(self._call(limit), name="call") for limit in limits]
            await rt.sleep(0.02)
        while not all(task.done() for task in running):
            await rt.sleep(0.01)

    async def _call(self, limit: float) -> None:
        began, error = self.world.now, ""
        try:
            with pytikv.deadline(limit):
                await self._client.current_timestamp()
        except TikvError as failure:
            error = type(failure).__name__
        self.calls.setdefault(limit, []).append(Call(began, self.world.now - began, error))


def test_calls_that_give_up_early_do_not_delay_others() -> None:
    rtt_s = 0.06
    service = Service(link=Link(min_delay=rtt_s / 2, max_delay=rtt_s / 2))
    service.play(lambda service: service.load(5.0, rtt_s * 0.8, 5.0))
    assert {call.error for call in service.calls[rtt_s * 0.8]} == {"DeadlineExceeded"}
    assert {call.error for call in service.calls[5.0]} == {""}
    assert max(call.seconds for call in service.calls[5.0]) < 3 * rtt_s


@pytest.mark.long
def test_the_breaker_opens_while_pd_is_silent() -> None:
    """With its defaults: PD gets only one request at a time, so few requests fail, but many calls."""
    times: list[float] = []

    async def script(service: Service) -> None:
        await service.load(3.0, 30.0)
        times.append(service.world.now)
        service.world.network.partition([CLIENT], [PD])
        await service.load(15.0, 30.0)
        times.append(service.world.now)
        # PD has closed the connection, but the client does not learn this.
        service.world.network.heal()
        await service.load(30.0, 30.0)

    calls = Service(breaker=True).play(script).calls[30.0]
    assert {call.error for call in calls if call.began < times[0]} == {""}
    assert {call.error for call in calls if call.began > times[1] + 25.0} == {""}
    refused = [call for call in calls if times[0] + 4.0 < call.began < times[1]]
    assert {call.error for call in refused} == {"CircuitOpen"}
    # Some calls waited for a test request.
    assert max(call.seconds for call in refused) < 3.1
    assert sum(call.seconds < 0.01 for call in refused) > len(refused) / 3
