"""Helpers for the scripts of a `LoadRun`."""

from collections.abc import Awaitable

from tests.simulation.overload import LoadRun


async def within[T](run: LoadRun, name: str, work: Awaitable[T]) -> T:
    """Run `work` in the process `name` and return its result. Everything about a client must run in its process."""
    done: list[T] = []
    failed: list[Exception] = []

    async def do() -> None:
        try:
            done.append(await work)
        except Exception as error:
            failed.append(error)

    run.world.process(name).spawn(do(), name="work")
    while not done and not failed:
        await run.world.process("main").sleep(0.001)
    if failed:
        raise failed[0]
    return done[0]
