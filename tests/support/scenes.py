"""Runs scripts with raw clients and a simulated cluster of PD and three stores. Store i leads region i."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from pytikv.client.raw.client import AsyncRawClient
from pytikv.testing.sim import Link, SimRuntime, World
from tests.simulation.capacity import Capacity
from tests.simulation.fleet import URL, Fleet
from tests.simulation.simulated import errors_logged, forget_locals, ignore_leftovers

Script = Callable[["Scene"], Awaitable[None]]
RTT_S = 0.002


class Scene:
    """The simulated cluster and the clients of a script."""

    def __init__(self, seed: int, capacity: Capacity | None, api_version: str = "1") -> None:
        self.world = World(seed, link=Link(min_delay=RTT_S / 2, max_delay=RTT_S / 2))
        self.fleet = Fleet(self.world, borders=(b"j", b"q"), capacity=capacity, api_version=api_version)
        self.rt: SimRuntime = self.world.process("client")
        self.clients: list[AsyncRawClient] = []

    @property
    def now(self) -> float:
        return self.rt.now()

    async def connect(self, **options: Any) -> AsyncRawClient:
        client = await AsyncRawClient._open(self.rt, URL, options)
        self.clients.append(client)
        return client

    def guards(self, client: AsyncRawClient) -> dict[str, Any]:
        """Return the states of the client's guards, by the names of stores and PD."""
        guards = client._backend._cluster.guards
        return {state.address.partition(":")[0]: state for state in guards.snapshot()}

    async def attempt(self, work: Awaitable[Any]) -> tuple[Any, float]:
        """Await something. Return its value or error, and the duration."""
        began = self.now
        try:
            value = await work
        except Exception as error:
            value = error
        return value, self.now - began

    async def together(self, count: int, make: Callable[[], Awaitable[Any]]) -> list[tuple[Any, float]]:
        return await self.rt.gather(*(self.attempt(make()) for _ in range(count)))

    async def _run(self, script: Script) -> None:
        try:
            await script(self)
        finally:
            self.fleet.heal()
            for client in self.clients:
                await client.close()
            await self.rt.sleep(6.0)


@pytest.fixture
def play() -> Callable[..., None]:
    """Run a script in the client's process. A script is a coroutine function with a Scene as its argument."""

    def run(script: Script, *, seed: int = 1, capacity: Capacity | None = None, api_version: str = "1") -> None:
        failures: list[BaseException] = []
        scene = Scene(seed, capacity, api_version)
        done: list[bool] = []

        async def client() -> None:
            try:
                await scene._run(script)
            except BaseException as error:
                failures.append(error)
                raise
            finally:
                done.append(True)

        async def main() -> None:
            scene.rt.spawn(client(), name="script")
            while not done:
                await scene.world.process("main").sleep(0.05)

        with ignore_leftovers(scene.world), scene.world, errors_logged(failures):
            scene.fleet.start()
            try:
                scene.world.run(main())
            except Exception as error:
                failures.insert(0, error)
            if failures:
                forget_locals(failures[0])
        for failure in failures:
            raise failure

    return run
