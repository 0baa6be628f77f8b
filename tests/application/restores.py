"""An application with releases whose store is backed up and restored.

Backups use threads and files, so this runs in real time on an embedded store, one piece of work after another.
"""

import asyncio
import contextlib
import itertools
import uuid
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import pytikv
from pytikv import AsyncTransactionClient
from pytikv.backup import backup, restore
from tests.application.application import Application
from tests.application.client import CONFLICTS
from tests.application.deployments import Operator
from tests.application.fleet import Command, Fleet
from tests.application.runs import PATIENT_S, WithoutPauses
from tests.application.truth.answers import Call
from tests.application.truth.database import PAIRS, Database
from tests.application.truth.rules import Rules, Stored
from tests.application.workload.focus import APPLICATION, IN_REAL_TIME, Focus

Connect = Callable[[], Awaitable[AsyncTransactionClient]]
"""Connects to a new store."""


class _Interrupted(pytikv.errors.DeadlineExceeded):
    pass


class _SerialFleet(Fleet):
    """Interrupts commands, and lets the replicas work before they continue."""

    operator: _RestoringOperator
    _is_first_attempt = False

    def change_rules(self, rules: Rules) -> None:
        super().change_rules(rules)
        self._is_first_attempt = True

    async def serve(self, pieces: int) -> None:
        self._is_first_attempt = False
        for view in self._draw.choices(list(self.views.values()), k=pieces if self.views else 0):
            await self._work(self.client(view, self.operator.db, WithoutPauses()), view)

    async def run(self, command: Command, *, is_quiet: bool) -> None:
        reports = itertools.count(-self._draw.randrange(6))
        # The truth could not tell whether a backfill has yet to reach a row that was written after its start.
        may_back_up, self._is_first_attempt = self._is_first_attempt, False

        def interrupt(*_: object) -> None:
            if next(reports) == 0:
                raise _Interrupted("the command was interrupted")

        with contextlib.suppress(_Interrupted):
            return await command(self.operator.db, on_progress=interrupt)
        if may_back_up and self._draw.chance(0.5):
            await self.operator.back_up("backups during a command")
        await self.serve(0 if is_quiet else 3)
        await command(self.operator.db)


class _Backup(NamedTuple):
    folder: Path
    finished: int
    was_stopped: bool
    stored: Stored
    """The replay fills it."""


class _RestoringOperator(Operator):
    def __init__(self, app: Application, db: AsyncTransactionClient, connect: Connect, folder: Path) -> None:
        fleet = _SerialFleet(app)
        super().__init__(fleet, db, WithoutPauses())
        fleet.operator = self
        self._connect = connect
        self._folder = folder
        self._backups: list[_Backup] = []
        self._is_recovering = False

    async def deploy(self, target: int) -> None:
        if not self._backups or self._draw.chance(0.3):
            await self.back_up("backups")
        await super().deploy(target)
        if self._draw.chance(0.3) or self.applied == len(self._releases) - 1:
            await self._restore(self._draw.choice(self._backups))

    async def back_up(self, what: str) -> None:
        if self._is_recovering:
            return
        saved = _Backup(self._folder / str(len(self._backups)), self.finished, self.is_stopped, {})
        self._note(what, self.finished)
        await asyncio.to_thread(backup, self.db, saved.folder, kind="txn")
        await self._tell_truth(Call(f"backup {saved.folder.name}", lambda db: saved.stored.update(db.stored)))
        self._backups.append(saved)

    async def _restore(self, saved: _Backup) -> None:
        """Restore everything into a new store, or the tables into a new store or in place."""
        await self._stop_all()
        tables = list(self._app.schema.tables)
        options = self._draw.choice([{}, {"tables": tables}, *[{"tables": tables, "replace": True}] * 2])
        is_new_store = "replace" not in options
        if is_new_store:
            self.db = await self._connect()
        self._note("restores", saved.finished)
        self._app.log.append(source := f"restore({saved.folder.name}, **{options})")
        await asyncio.to_thread(restore, saved.folder, self.db, **options)

        def take_back(db: Database) -> None:
            pairs = {} if is_new_store else db.stored[PAIRS]
            db.stored = saved.stored | ({PAIRS: pairs} if options else {})

        await self._tell_truth(Call(source, take_back))
        self._is_recovering = True
        await self.recover(saved.finished, is_new_store=is_new_store, was_stopped=saved.was_stopped)
        self._is_recovering = False

    async def _tell_truth(self, call: Call) -> None:
        witness = self._app.witness
        event = witness.begin("operator").event
        event.steps.append((call, None))
        event.start_ts = event.commit_ts = witness.latest_ts = int(await self.db.current_timestamp())


async def run_with_restores(seed: int, folder: Path) -> Application:
    """Run the application of a seed that has releases. Raises its failure."""
    app = Application(seed, b"restored%d/" % seed, CONFLICTS, Focus({**APPLICATION.shares, **IN_REAL_TIME}))
    async with contextlib.AsyncExitStack() as stack:

        async def connect() -> AsyncTransactionClient:
            db = await pytikv.connect_async(f"embedded://:memory:{uuid.uuid4().hex}", timeout=PATIENT_S)
            return await stack.enter_async_context(db)

        stack.enter_context(app.deployed())
        try:
            operator = _RestoringOperator(app, await connect(), connect, folder)
            await app.fill(app.client("first", operator.db, WithoutPauses()), may_split=False)
            await operator.deploy_all()
            await app.read_everything(app.client("last", operator.db, WithoutPauses()))
            app.judge({})
        except Exception as error:
            error.add_note(f"seed {seed}\n{app}")
            raise
    return app
