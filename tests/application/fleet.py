"""The running programs of an application with releases, and the processes that run its commands."""

import contextlib
import dataclasses
import functools
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Protocol

from pytikv import AsyncTransactionClient, errors
from pytikv.model import SchemaError, UniqueViolation
from pytikv.model.schema.catalog import leases
from tests.application.application import Application
from tests.application.client import Client, Runtime
from tests.application.interruptions import finishes
from tests.application.truth.rules import Rules, rules_of
from tests.application.truth.schema import Key
from tests.application.workload.draw import Draw
from tests.application.workload.jobs import draw_stop
from tests.application.workload.releases import View
from tests.application.workload.tables import has_pauses

Command = Callable[..., Awaitable[Any]]
"""`apply`, `finish`, `build_index` or `drop_index`."""
Main = Callable[[AsyncTransactionClient, Runtime], Awaitable[None]]

REFUSALS = (SchemaError, UniqueViolation)
"""The errors with which a command may end."""

_PIECES_FOR_A_COMMAND = 12
_POLL_S = 0.02
_RIVALRY = 4 * _POLL_S
"""A replica replaces a contended row about four times in a lease."""


class Fleet:
    """Knows what each replica runs, and by which rules its work is judged. Subclasses decide when it works."""

    def __init__(self, app: Application) -> None:
        self.app = app
        self.views: dict[str, View] = {}
        """What each replica runs."""
        self.outdated: set[View] = set()
        """The programs that a `finish` may stop."""
        self.retired: set[tuple[str, Any]] = set()
        """The values of fields that programs no longer write, because a newer class could not read them."""
        self.contended: tuple[int, str, Key] | None = None
        """A release, a table and a key. The concurrent replicas of earlier releases keep replacing this row."""
        self.rules = app.releases.rules([0])
        self._open: list[Rules] = []
        self._draw = Draw(app.seed, "fleet", app.focus)
        self._started = 0

    def change_rules(self, rules: Rules) -> None:
        self.rules = rules
        for earlier in self._open:
            earlier.extend(rules)

    def client(self, view: View, db: AsyncTransactionClient, rt: Runtime) -> Client:
        self._started += 1
        client = self.app.client(f"{view}, client {self._started}", db, rt, view)
        client.draw.retired, client.rules = self.retired, self._rules_for(view)
        return client

    def _rules_for(self, view: View) -> Rules:
        """A class may keep the checks and references that it declares, also while the store does not."""
        rules = Rules(self.rules.certain(), [*self.rules.is_certain, *rules_of(view.schema)])
        rules.given_up = self.app.releases.given_up_by(view.release)
        return rules

    async def _work(self, client: Client, view: View, piece: Callable[[], Awaitable[None]] | None = None) -> None:
        with self._following_rules(view) as client.rules:
            try:
                await (piece or client.work)()
            except SchemaError:
                if view not in self.outdated:
                    raise
                self.app.counts["calls of outdated programs"] += 1

    @contextlib.contextmanager
    def _following_rules(self, view: View) -> Iterator[Rules]:
        rules = self._rules_for(view)
        self._open.append(rules)
        yield rules
        # The commit of a killed client may still arrive, so its rules stay open.
        self._open.remove(rules)

    async def start(self, replica: str, view: View) -> None:
        self.views[replica] = view

    async def stop(self, replica: str) -> None:
        self.views.pop(replica, None)

    async def serve(self, pieces: int) -> None:
        """Return when the replicas have begun so many pieces of work."""
        raise NotImplementedError

    async def drain(self) -> None:
        """Return when no work is in progress. None begins before the next `serve` or `run`."""

    async def run(self, command: Command, *, is_quiet: bool) -> None:
        """Run a command until it succeeds or is refused. Unless `is_quiet`, the replicas work meanwhile."""
        raise NotImplementedError


class Processes(Protocol):
    running: dict[str, int]

    def launch(self, name: str, main: Main) -> None:
        """Start a process with its own connection. If it is killed, it starts again."""

    def start_client(self, name: str) -> None:
        """Kill a process, and start it again."""


@dataclasses.dataclass
class _Demand:
    """How many pieces of work the replicas may still begin, and after how many seconds each does on average."""

    pieces: int = 0
    pause_s: float = _POLL_S


class ConcurrentFleet(Fleet):
    """Each replica and each command is a process of the simulation."""

    def __init__(self, app: Application, processes: Processes, rt: Runtime) -> None:
        super().__init__(app)
        self._processes = processes
        self._rt = rt
        self._demand = _Demand()
        self._busy: set[str] = set()
        self._sleepers: tuple[str, ...] = ()
        """The replicas that are idle during the present command, and so know only the schema before it."""

    async def _until(self, is_done: Callable[[], bool]) -> None:
        while not is_done():
            await self._rt.sleep(_POLL_S)

    async def start(self, replica: str, view: View) -> None:
        await super().start(replica, view)
        self._processes.launch(replica, functools.partial(self._replica, replica, view))

    async def stop(self, replica: str) -> None:
        await super().stop(replica)
        await self._until(lambda: replica not in self._processes.running)

    async def _replica(self, replica: str, view: View, db: AsyncTransactionClient, rt: Runtime) -> None:
        client = self.client(view, db, rt)
        self._busy.discard(replica)
        while replica in self.views:
            if replica in self._sleepers:
                self._busy.add(replica)
                await self._work(client, view, lambda: client.write_after(lambda: replica not in self._sleepers))
                self._busy.discard(replica)
            elif self.contended and view.release < self.contended[0] and client.draw.chance(_RIVALRY / leases.LEASE_S):
                _, table, key = self.contended
                self._busy.add(replica)
                await self._work(client, view, functools.partial(client.replace_row, table, key))
                self._busy.discard(replica)
            elif self._demand.pieces and client.draw.chance(_POLL_S / self._demand.pause_s):
                self._demand.pieces -= 1
                self._busy.add(replica)
                await self._work(client, view)
                self._busy.discard(replica)
            await rt.sleep(_POLL_S)

    async def serve(self, pieces: int) -> None:
        self._demand = _Demand(pieces, 2 * _POLL_S)
        await self._until(lambda: not self._demand.pieces)

    async def drain(self) -> None:
        self._demand = _Demand()
        await self._until(lambda: not self._busy)
        # A commit whose client has given up can arrive until its lease ends.
        await self._rt.sleep(leases.LEASE_S)

    async def run(self, command: Command, *, is_quiet: bool) -> None:
        # The replicas should have fresh leases when a command begins, and use what is left of them at its end.
        pieces = 0 if is_quiet else len(self.views)
        if pieces > 2 and has_pauses(self._draw):
            self._sleepers = self._draw.some(list(self.views), 1, 2)
            # Their leases must have run out when their transactions begin.
            await self._rt.sleep(1.5 * leases.LEASE_S)
        await self.serve(pieces)
        try:
            await self._run(command, 0 if is_quiet else _PIECES_FOR_A_COMMAND)
        finally:
            self._sleepers = ()
        await self.serve(pieces)

    async def _run(self, command: Command, pieces: int) -> None:
        draw, refusals, reports = self._draw, {}, []
        command = functools.partial(command, on_progress=lambda *report: reports.append(report))
        pause_s = draw.choice([0.5, 1, 2]) * leases.LEASE_S
        self._demand = _Demand(pieces, pause_s)
        names = ["command-1", "command-2"][: draw.choice([1, 1, 1, 2])]
        for name in names:
            self._processes.launch(name, functools.partial(self._command, command, name, refusals))
        if draw.has("killed commands") and draw.chance(0.6):
            await self._kill_soon(names[0], reports)
        await self._until(lambda: self._processes.running.keys().isdisjoint(names))
        if refusals:
            raise refusals.popitem()[1]

    async def _kill_soon(self, name: str, reports: list[object]) -> None:
        """Kill a command at any time, or when it has reported progress, which is mostly within a job."""
        running, count = self._processes.running, self._draw.randint(1, 3)
        if self._draw.chance(0.4):
            await self._rt.sleep(self._draw.uniform(0, 4 * leases.LEASE_S))
        else:
            await self._until(lambda: len(reports) >= count or name not in running)
        if name in running:
            self.app.counts["killed commands"] += 1
            self._processes.start_client(name)

    async def _command(
        self, command: Command, name: str, refusals: dict[str, Exception], db: AsyncTransactionClient, rt: Runtime
    ) -> None:
        stops = [draw_stop(self._draw, "row") for _ in range(self._draw.choice([0, 1, 2, 3]))]
        while True:
            try:
                while stops and not await finishes(db, functools.partial(command, db), stops.pop()):
                    self.app.counts["interrupted commands"] += 1
                await command(db)
            except REFUSALS as error:
                refusals[name] = error
            except errors.TikvError as error:
                if not isinstance(error, self.app.expected_errors):
                    raise
                self.app.counts["interrupted commands"] += 1
                await rt.sleep(leases.LEASE_S)
                continue
            return
