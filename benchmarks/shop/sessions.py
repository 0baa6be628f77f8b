"""Connections to PostgreSQL, in real or virtual time. Each statement is one round trip."""

import concurrent.futures
import contextlib
from collections.abc import AsyncIterator
from typing import Any, Protocol

import psycopg
from stores import ROUND_TRIP_S, Store

from pytikv.rt.interface import Future, Runtime, wake

_LOOK_AGAIN_REAL_S = 0.001
_LOOK_AGAIN_VIRTUAL_S = 0.1


class Session(Protocol):
    async def execute(self, sql: str, *values: object) -> list[Any]:
        """Run a statement, and return its rows."""


class RealSession:
    def __init__(self, connection: psycopg.AsyncConnection[Any]) -> None:
        self._connection = connection

    async def execute(self, sql: str, *values: object) -> list[Any]:
        cursor = await self._connection.execute(sql, values)
        return await cursor.fetchall() if cursor.description else []


class Simulator:
    """Runs statements in a real PostgreSQL while the virtual clock stands still.

    So a statement takes no time, like a request to the simulated store. The clock goes on when the statement has ended,
    or when PostgreSQL reports that it waits for a lock.
    """

    def __init__(self, rt: Runtime, monitor: psycopg.Connection[Any], pool: concurrent.futures.Executor) -> None:
        self._rt = rt
        self._monitor = monitor
        self._pool = pool
        self._waiting: dict[int, list[Future[None]]] = {}
        """The statements that wait for a lock, by each of PostgreSQL's processes that blocks them."""

    async def execute(self, connection: psycopg.Connection[Any], sql: str, values: tuple[object, ...]) -> list[Any]:
        await self._rt.sleep(ROUND_TRIP_S / 2)
        process = connection.info.backend_pid
        statement = self._pool.submit(connection.execute, sql, values)
        earlier: list[int] = []
        while blockers := self._blockers_of(statement, process):
            # A statement that has moved on to another row has left the queue of the last one.
            if earlier and set(blockers).isdisjoint(earlier):
                self._wake_behind(process)
            earlier = blockers
            await self._wait_behind(blockers)

        # Locks are released by the end of a transaction, by an error, and by a statement that leaves a queue.
        if earlier or connection.info.transaction_status != psycopg.pq.TransactionStatus.INTRANS:
            self._wake_behind(process)
        await self._rt.sleep(ROUND_TRIP_S / 2)
        cursor = statement.result()
        return cursor.fetchall() if cursor.description else []

    def _blockers_of(self, statement: concurrent.futures.Future[Any], process: int) -> list[int]:
        """Wait in real time until a statement has ended, or waits for the locks of the returned processes."""
        while not concurrent.futures.wait([statement], _LOOK_AGAIN_REAL_S).done:
            [(blockers,)] = self._monitor.execute("SELECT pg_blocking_pids(%s)", [process])
            if blockers:
                return list(blockers)
        return []

    async def _wait_behind(self, blockers: list[int]) -> None:
        changed = self._rt.create_future()
        for process in blockers:
            self._waiting.setdefault(process, []).append(changed)
        # PostgreSQL ends a deadlock by its own clock, which wakes nobody here.
        timer = self._rt.call_at(self._rt.now() + _LOOK_AGAIN_VIRTUAL_S, lambda: wake(changed))
        await changed
        timer.cancel()

    def _wake_behind(self, process: int) -> None:
        for changed in self._waiting.pop(process, ()):
            wake(changed)


class SimulatedSession:
    def __init__(self, simulator: Simulator, connection: psycopg.Connection[Any]) -> None:
        self._simulator = simulator
        self._connection = connection

    async def execute(self, sql: str, *values: object) -> list[Any]:
        return await self._simulator.execute(self._connection, sql, values)


@contextlib.asynccontextmanager
async def sessions(store: Store, url: str, count: int) -> AsyncIterator[list[Session]]:
    """Open sessions with the PostgreSQL at `url`, which run on the clock of `store`."""
    async with contextlib.AsyncExitStack() as stack:
        opened: list[Session] = []
        if store.is_simulated:
            pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(count))
            monitor = stack.enter_context(psycopg.connect(url, autocommit=True))
            simulator = Simulator(store.rt, monitor, pool)
            for _ in range(count):
                # Unlike the connection's own exit, `close` does not wait for a statement that is blocked.
                connection = stack.enter_context(contextlib.closing(psycopg.connect(url, autocommit=True)))
                opened.append(SimulatedSession(simulator, connection))
        else:
            for _ in range(count):
                connecting = psycopg.AsyncConnection.connect(url, autocommit=True)
                opened.append(RealSession(await stack.enter_async_context(await connecting)))
        yield opened
