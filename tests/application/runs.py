"""Runs the application of a seed: in virtual time with the faults of the other simulations, or against a URL."""

import asyncio
import contextlib
import dataclasses
import functools
import itertools
import json
import random
import signal
import traceback
import uuid
from collections.abc import Iterator
from typing import Any

from pytikv import AsyncTransactionClient
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.testing.sim import SimRuntime
from tests.application import direct
from tests.application.application import Application
from tests.application.client import CONFLICTS
from tests.application.deployments import Operator
from tests.application.fleet import ConcurrentFleet, Main
from tests.application.interruptions import OUTAGES
from tests.application.truth.replay import Disagreement, Event
from tests.application.workload import focus as focuses
from tests.application.workload.draw import Draw
from tests.application.workload.focus import APPLICATION, Focus
from tests.application.workload.tables import has_faults, has_releases
from tests.simulation.late_requests import LateRequests
from tests.simulation.nemesis import Action, Nemesis
from tests.simulation.simulated import Outcome, attempt
from tests.simulation.store_records import commit_records
from tests.simulation.txn_simulation import TxnRun
from tests.simulation.txn_workload import TxnRunOptions

PATIENT_S = 120.0
_MOST_CPU_S = 100
_SHOWN_FRAMES = 6


@dataclasses.dataclass(frozen=True, slots=True)
class AppOutcome(Outcome):
    application: str
    history: list[Event]
    figures: dict[str, int]

    def counts(self) -> dict[str, int]:
        return self.figures

    def history_lines(self) -> Iterator[str]:
        return (json.dumps(list(event.lines())) for event in self.history)

    def describe(self) -> str:
        if self.error is None:
            return Outcome.describe(self)
        frames = 0 if isinstance(self.error, Disagreement) else -_SHOWN_FRAMES
        error = "".join(traceback.format_exception(self.error, limit=frames, chain=False))
        return f"seed {self.seed}, faults {self.faults}\n{self.application}\n{error}"


def run_app(seed: int) -> AppOutcome:
    """Run one simulation with a server and a network. Its failure is in the outcome."""
    return _outcome(_AppRun(seed, APPLICATION))


def run_focused(focus: Focus, seed: int) -> AppOutcome:
    """Run one short simulation without a network. Its failure is in the outcome."""
    return _outcome(_DirectRun(seed, focus))


def _outcome(run: _AppRun) -> AppOutcome:
    app, world = run.app, run.world
    with app.deployed(), cpu_limit():
        error = run.play()
    figures = dict(app.counts)
    return AppOutcome(
        run.seed, run.options, world.digest, world.now, run.nemesis.faults, error, str(app), app.history, figures
    )


def seed_with_releases(number: int) -> int:
    """Return another seed for each number, whose application has several releases."""
    return next(seed for seed in itertools.count(100 * number) if has_releases(Draw(seed, "world")))


def seed_with(focus: Focus, start: int = 0, **wanted: int) -> int:
    """Return the first seed from `start` on that has the wanted features."""

    def features(seed: int) -> dict[str, int]:
        app, faults = Application(seed, b"", CONFLICTS, focus), has_faults(Draw(seed, "world", focus))
        return {
            "faults": faults,
            "releases": bool(app.releases),
            "automatic": app.releases.first_migrated > 0,
            "messages": Draw(seed, "world", focus).has_messages,
            "tables": len(app.schema.tables),
            "clients": app.clients,
        }

    return next(seed for seed in range(start, start + 1000) if wanted.items() <= features(seed).items())


def run_migrations(number: int) -> AppOutcome:
    return run_app(seed_with_releases(number))


KINDS = {
    "app": run_app,
    "migrations": run_migrations,
    "writes": functools.partial(run_focused, focuses.WRITES),
    "conflicts": functools.partial(run_focused, focuses.CONFLICTS),
    "jobs": functools.partial(run_focused, focuses.JOBS),
    "logs": functools.partial(run_focused, focuses.LOGS),
    "deployments": functools.partial(run_focused, focuses.DEPLOYMENTS),
}


@contextlib.contextmanager
def cpu_limit() -> Iterator[None]:
    """Fail a run that spins. Virtual time stands still then, so its limit would never be reached."""

    def stop(*_: object) -> None:
        raise RuntimeError(f"the run has used {_MOST_CPU_S} s of CPU, and seems to loop for ever")

    handler = signal.signal(signal.SIGVTALRM, stop)
    signal.setitimer(signal.ITIMER_VIRTUAL, _MOST_CPU_S, 1)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, handler)


class _AppRun(TxnRun):
    """With releases, its only first client is the operator, who launches the others."""

    def __init__(self, seed: int, focus: Focus) -> None:
        draw = Draw(seed, "world", focus)
        self._mains: dict[str, Main] = {}
        self._readers: list[Visibility] = []
        self._has_faults = has_faults(draw)
        self.app = Application(seed, b"app%d/" % seed, CONFLICTS + OUTAGES if self._has_faults else CONFLICTS, focus)
        # With tiny pages a query takes hundreds of round trips, which must fit into its timeout.
        fixed = {"max_delay_seconds": draw.choice([0.002, 0.01]), "disk_seconds": draw.choice([0.001, 0.01])}
        if not self._has_faults:
            fixed |= {"late_share": 0.0}
        clients = 1 if self.app.releases else self.app.clients
        super().__init__(seed, TxnRunOptions.draw(seed, clients=clients, break_chance=0.0, **fixed))

    def client_options(self) -> dict[str, Any]:
        options = super().client_options()
        if not self._has_faults:
            options = {"api_version": options["api_version"], "timeout": PATIENT_S}
        # The base class chooses snapshot isolation, but an application has the default.
        return options | {"isolation": "serializable"}

    async def connect(self, rt: SimRuntime, **options: Any) -> AsyncTransactionClient:
        db = await super().connect(rt, **options)
        reader = Visibility.of(db._backend)
        self._readers.append(reader)
        # The collection here does not wait until readers know its safe point, but faults can stall a transaction.
        reader.tell = self._tell_all_readers
        return db

    def _tell_all_readers(self, safe_point: int) -> None:
        for reader in self._readers:
            Visibility.tell(reader, safe_point)

    async def _main(self) -> None:
        try:
            await super()._main()
        finally:
            self.app.witness.forget()
            self.app.log_witness.forget()

    async def _storm(self, here: SimRuntime) -> None:
        if self._has_faults:
            await super()._storm(here)

    def borders(self) -> list[bytes]:
        return [self.codec.region_key(self.codec.encode_key(key)) for key in self.app.borders()]

    async def prepare(self, here: SimRuntime) -> None:
        async with await self.connect(here, timeout=PATIENT_S) as db:
            await self.app.fill(self.app.client("first", db, here))
        if self._has_faults:
            self.start_background("gc", self._collect_garbage)

    async def client(self, rt: SimRuntime, number: int, rng: random.Random) -> None:
        late = LateRequests(rt, self.world.rng.child(f"late {number}"), self.options.late_share)
        db = await self.connect(rt, interceptors=(late.intercept,) if self.options.late_share else ())
        await self._work(number, db, rt)
        await attempt(db.close())

    async def finish(self, here: SimRuntime) -> None:
        async with await self.connect(here, timeout=PATIENT_S) as db:
            last = self.app.client("last", db, here)
            await self.app.read_everything(last)
            await self.app.damage_and_repair(last)
            await self.app.truncate_everything(last)
        records = commit_records(self.engines(), self.codec.decode_key)
        self.app.judge({start_ts: max(by_key.values()) for start_ts, by_key in records.items()})

    def launch(self, name: str, main: Main) -> None:
        self._mains[name] = main
        self.start_client(name)

    def start_client(self, name: str) -> None:
        # The operator is never killed.
        if not self.app.releases or name in self._mains or name not in self.running:
            super().start_client(name)

    async def _work(self, number: int, db: AsyncTransactionClient, rt: SimRuntime) -> None:
        if not self.app.releases:
            await self.app.work(self.app.client(f"client {number}", db, rt))
        elif rt.name in self._mains:
            await self._mains[rt.name](db, rt)
        else:
            await Operator(ConcurrentFleet(self.app, self, rt), db.with_options(timeout=PATIENT_S), rt).deploy_all()


class _ClientKiller(Nemesis):
    def actions(self) -> list[tuple[Action, int]]:
        return [(self._kill_client, 1)]

    def heal(self) -> None:
        """A killed client starts again at once."""


class _DirectRun(_AppRun):
    """Its faults are killed clients, and the stalls and lost commits of a `DirectStore`."""

    def play(self) -> BaseException | None:
        draw, rt = Draw(self.seed, "store", self.app.focus), self.world.process("main")
        version = "2" if self.options.api_version == "2" else "1"
        store = direct.DirectStore(draw, rt, self.engines()[0], version, has_faults=self._has_faults)
        with store.installed():
            error = super().play()
        self.app.counts["lost commits"] += store.lost_commits
        return error

    def make_nemesis(self) -> Nemesis:
        return _ClientKiller(self)

    def start_servers(self) -> None:
        pass

    async def connect(self, rt: SimRuntime, **_: Any) -> AsyncTransactionClient:
        return await AsyncTransactionClient._open(rt, direct.URL, {"timeout": PATIENT_S})


class WithoutPauses:
    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(0)

    async def gather(self, *calls: Any) -> list[Any]:
        return await asyncio.gather(*calls)


async def run_at(url: str, seed: int, **options: Any) -> Application:
    """Run the application of a seed in real time and without faults, under a new prefix. Raises its failure."""
    focus = Focus({**APPLICATION.shares, **focuses.IN_REAL_TIME, "releases": 0})
    app = Application(seed, f"app-{uuid.uuid4().hex}/".encode(), CONFLICTS, focus)

    async def as_client(name: str, work: Any) -> None:
        async with await AsyncTransactionClient.connect(url, timeout=PATIENT_S, **options) as db:
            await work(app.client(name, db, WithoutPauses()))

    try:
        with app.deployed():
            await as_client("first", app.fill)
            async with asyncio.TaskGroup() as group:
                for number in range(app.clients):
                    group.create_task(as_client(f"client {number + 1}", app.work))
            await as_client("last", app.read_everything)
            app.judge({})
    except Exception as error:
        error.add_note(f"seed {seed}\n{app}")
        raise
    return app
