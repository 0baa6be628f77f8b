"""Run the maintenance tasks of `maintain`, once or regularly.

Garbage collection, the sweep of each table and the checks are separate tasks, so a slow or failing one delays no other.
Only the copy that has the turn collects and sweeps. Every copy runs the checks, which only read, so that the findings
outlast a change of the turn.
"""

import contextlib
import dataclasses
import functools
import hashlib
import logging
import math
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from typing import Any, Final, NamedTuple

from pytikv.client.kubernetes import plain_target
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.gc import life_times
from pytikv.errors import ConfigError, InvalidArgument, TikvError
from pytikv.model import Progress, Table
from pytikv.model.storage.walk import BATCH, Pace
from pytikv.model.upkeep.sweep import Sweep, Unattended
from pytikv.model.upkeep.sweep_guard import SweepRefused
from pytikv.observe.redaction import free_of_values, redacted_error, redacted_text
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.tools.doctor.examine import CHECKS, Check, run_check
from pytikv.tools.doctor.scope import Scope
from pytikv.tools.doctor.site import Site, open_db
from pytikv.tools.maintain.status import Status
from pytikv.types import Timestamp

logger: Final = logging.getLogger("pytikv")

_CHECK_S: Final = 60.0
_CLOSE_S: Final = 2.0
_PAUSE_S: Final = 0.002

Work = Callable[[], Coroutine[Any, Any, None]]


class Pauses(NamedTuple):
    """The seconds between two sweeps or checks, and between two garbage collections."""

    every_s: float = 60.0
    gc_every_s: float = 300.0


class MaintenancePlan(NamedTuple):
    """Which store to maintain, and how."""

    target: Target
    config: ClientConfig
    scope: Scope
    pauses: Pauses = Pauses()


async def maintain_once(rt: Runtime, plan: MaintenancePlan, status: Status) -> None:
    """Run each task once, unless another instance is active, and then the checks. Raises only connection errors."""
    async with _connected(rt, plan) as site:
        await Maintainer(site, plan.pauses, status).run_once()


async def maintain(rt: Runtime, plan: MaintenancePlan, status: Status) -> None:
    """Maintain a store until the task is cancelled. Raises only if the URL or its options do not fit the store."""
    async with contextlib.AsyncExitStack() as stack:
        while True:
            try:
                site = await stack.enter_async_context(_connected(rt, plan))
                break
            except ConfigError, InvalidArgument:
                raise
            except (TikvError, OSError) as error:
                status.note_attempt("connect", _text(error))
            await rt.sleep(RENEW_S)
        status.note_attempt("connect")
        await Maintainer(site, plan.pauses, status).run()


@contextlib.asynccontextmanager
async def _connected(rt: Runtime, plan: MaintenancePlan) -> AsyncIterator[Site]:
    async with plain_target(rt, plan.target, plan.config) as plain:
        site = Site(*plain, plan.scope, await open_db(plain.rt, plain.target, plain.config))
        try:
            yield site
        finally:
            # During an outage, the client would wait for its background work until its timeout.
            with contextlib.suppress(TimeoutError):
                await rt.with_deadline(site.close(), rt.now() + _CLOSE_S)


def _text(error: Exception) -> str:
    return " ".join(redacted_error(error).split())


class Maintainer:
    """One copy of `maintain`, connected to its store. Failures go to the status, and are not raised."""

    def __init__(self, site: Site, pauses: Pauses, status: Status) -> None:
        self._site = site
        self._rt = site.rt
        self._db = site.need_db()
        self._pauses = pauses
        self._status = status
        self._has_long_life_time = site.scope.life_time_s > life_times.DEFAULT_LIFE_TIME_S
        expiring = _expiring(site.scope.tables or {})
        self._sweeps: dict[str, Work] = {
            f"sweep {label}": functools.partial(self._sweep, label, table, Unattended())
            for label, table in expiring.items()
        }
        # A rate needs a series that exists before the first deletion.
        status.swept_rows = dict.fromkeys(expiring, 0)
        # Copies with other tables or another keyspace have their own turn, or their tables would never be swept.
        keys = [table.schema.place.catalog_key for table in expiring.values()]
        self._turn = Turn(site.need_txn(), map(site.need_txn().codec.encode_key, keys))

    async def run(self) -> None:
        """Run the maintenance tasks regularly, until this coroutine is cancelled."""
        tasks = [self._work_whenever_possible(), self._examine_regularly()]
        if self._has_long_life_time:
            # The barrier must not depend on the turn, or expire during a long pause between two collections.
            tasks.append(self._repeat("life time", self._protect_life_time, life_times.PROTECT_EVERY_S))
        await self._rt.gather(*tasks)

    async def run_once(self) -> None:
        """Run each task once, unless another instance is active, and then run the checks."""
        tasks = {"gc": self._collect} | self._sweeps

        async def work() -> None:
            await self._rt.gather(*(self._attempt(task, action) for task, action in tasks.items()))

        if self._has_long_life_time:
            await self._attempt("life time", self._protect_life_time)
        await self._work_in_turn(work)
        await self._examine()

    # --- taking turns -------------------------------------------------------------------------------------------------

    async def _work_whenever_possible(self) -> None:
        while True:
            await self._work_in_turn(self._work_regularly)
            # The copy that gets the turn next runs these tasks, so their errors no longer concern this copy.
            for task in ("gc", *self._sweeps):
                self._status.errors.pop(task, None)
            await self._rt.sleep(RENEW_S)

    async def _work_in_turn(self, work: Work) -> None:
        """Take the turn if it is free, and run `work` until it is done or the turn is lost."""
        try:
            await self._attempt("turn", self._take_turn)
            if (until := self._turn.held_until()) is not None:
                await self._work_until(work, until)
        finally:
            await self._turn.release()

    async def _take_turn(self) -> None:
        self._status.note_turn(await self._turn.take())

    async def _work_until(self, work: Work, until: float) -> None:
        renewals = self._rt.spawn(self._renew_regularly(), name="renew the turn")
        try:
            await self._rt.with_deadline(work(), until, self._turn.held_until)
        except TimeoutError:
            self._status.note_attempt(
                "turn", "the right to run maintenance could not be renewed in time, so the work was interrupted"
            )
            self._status.note_turn(False)
        finally:
            renewals.cancel()

    async def _renew_regularly(self) -> None:
        while True:
            await self._rt.sleep(RENEW_S)
            await self._attempt("turn", self._turn.renew)

    # --- the tasks ----------------------------------------------------------------------------------------------------

    async def _work_regularly(self) -> None:
        sweeps = (self._repeat(task, sweep, self._pauses.every_s) for task, sweep in self._sweeps.items())
        await self._rt.gather(self._repeat("gc", self._collect, self._pauses.gc_every_s), *sweeps)

    async def _repeat(self, task: str, work: Work, pause_s: float) -> None:
        while True:
            is_done = await self._attempt(task, work)
            await self._rt.sleep(pause_s if is_done else min(pause_s, self._pauses.every_s))

    async def _attempt(self, task: str, work: Work) -> bool:
        """Run `work`, record how it has ended, and return whether it has succeeded."""
        try:
            await work()
        except Exception as error:
            # Only a bug needs a traceback, and only once.
            if not isinstance(error, TikvError) and not self._status.errors.get(task):
                logger.exception("%s failed", task)
            self._status.note_attempt(task, _text(error))
            return False
        self._status.note_attempt(task)
        return True

    async def _protect_life_time(self) -> None:
        await life_times.protect(self._site.need_txn(), self._site.scope.life_time_s)

    async def _collect(self) -> None:
        life_time_s = self._site.scope.life_time_s
        has_tidb = await self._site.need_txn().has_tidb(self._rt.now() + self._site.config.timeout)
        self._status.note_skip("gc", "TiDB collects the garbage of this cluster" if has_tidb else "")
        if has_tidb:
            return
        if self._has_long_life_time:
            await life_times.protect(self._site.need_txn(), life_time_s)
        report = await self._db.gc(life_time_s)
        blocker = life_times.other_blocker(report.blocker, life_time_s)
        self._status.note_collection(dataclasses.replace(report, blocker=blocker))

    async def _sweep(self, label: str, table: Table[Any], state: Unattended) -> None:
        task, snapshot = f"sweep {label}", await self._db.snapshot()
        if await snapshot.get(table.schema.place.catalog_key) is None:
            self._status.note_skip(task, "the store does not have this table yet")
            return
        counted = 0

        def count(progress: Progress) -> None:
            nonlocal counted
            self._status.count_swept(label, progress.changed - counted)
            counted = progress.changed

        sweep = Sweep(self._db, table.rows, Pace(BATCH), count, state)
        # An embedded store never waits, so other tasks would not run until the sweep ends.
        sweep.pause = functools.partial(self._rt.sleep, _PAUSE_S)
        reason = ""
        try:
            await sweep.run()
        except SweepRefused as refusal:
            reason = refusal.reason
        self._status.note_sweep(label, counted)
        self._status.note_skip(task, reason)

    # --- the checks ---------------------------------------------------------------------------------------------------

    async def _examine_regularly(self) -> None:
        while True:
            await self._examine()
            await self._rt.sleep(self._pauses.every_s)

    async def _examine(self) -> None:
        checks = [check for check in CHECKS if check.is_maintenance and self._applies(check)]
        await self._rt.gather(
            *(self._attempt(f"check {one.name}", functools.partial(self._check, one)) for one in checks)
        )
        await self._attempt("check safe point", self._read_safe_point)

    def _applies(self, check: Check) -> bool:
        if check.name == "backups":
            return self._site.scope.backups is not None
        return check.name != "stores" or not self._site.is_embedded

    async def _check(self, check: Check) -> None:
        result = await run_check(check, self._site, self._rt.now() + _CHECK_S)
        if result.could_not:
            raise free_of_values(TikvError(redacted_text(result.could_not)))
        self._status.note_findings(check.name, result.findings)

    async def _read_safe_point(self) -> None:
        if safe_point := (await self._db.gc_state()).gc_safe_point:
            self._status.safe_point_s = Timestamp(safe_point).physical_ms / 1000


def _expiring(tables: Mapping[str, Table[Any]]) -> dict[str, Table[Any]]:
    return {label: table for label, table in tables.items() if table.schema.expires is not None}


# --- turn -------------------------------------------------------------------------------------------------------------
# Lets one of several copies of `maintain` work at a time.
#
# The copy that has the *turn* keeps a GC barrier in the far future. Such a barrier holds nothing back, every PD can
# list it, and it expires if its copy dies. A `Lease` would write to the data, and a restore or a standby needs a
# keyspace that nobody else writes to.
#
# A copy sets its barrier and then lists them all. It has the turn if it sees no rival, so of two copies that try at
# once, at least one sees the other and withdraws. The turn only saves work: collections and sweeps that overlap do no
# harm.

TTL_S: Final = 30
RENEW_S: Final = 5.0
_MARGIN_S: Final = 2.0
"""PD counts in whole seconds, so the holder gives up a little before the barrier expires."""
_RELEASE_S: Final = 2.0
_FAR_FUTURE: Final = 1 << 62
_ATTEMPTS: Final = 5
_JITTER_S: Final = 0.3


class Turn:
    """The turn among the copies that have the same `work`. Methods raise the errors of PD."""

    def __init__(self, backend: TxnBackend, work: Iterable[bytes]) -> None:
        self._backend = backend
        self._rt = backend.rt
        digest = hashlib.sha256(repr(sorted(work)).encode()).hexdigest()[:16]
        self._prefix = f"pytikv-maintain-{digest}-"
        self._name = f"{self._prefix}{self._rt.rng.getrandbits(64):016x}"
        self._may_be_set = False
        self._until = -math.inf

    def held_until(self) -> float | None:
        """Return when the turn ends unless it is renewed, by the runtime's clock. None if it is not held."""
        return self._until if self._rt.now() < self._until else None

    async def take(self) -> bool:
        """Take the turn unless another copy has it. Return whether this copy has it now."""
        for _ in range(_ATTEMPTS):
            if await self._rivals():
                break
            until = await self._set()
            if not await self._rivals():
                self._until = until
                return True
            await self.release()
            # The rival may have withdrawn too.
            await self._rt.sleep(self._rt.rng.uniform(0, _JITTER_S))
        await self.release()
        return False

    async def renew(self) -> None:
        """Extend the turn. If it has ended or must be given up, `held_until` says so."""
        if self.held_until() is None:
            return
        until = await self._set()
        # If somebody has deleted the first copy's barrier, two copies may be working. The lower name then goes on.
        if any(rival < self._name for rival in await self._rivals()):
            return
        if self.held_until() is not None:
            self._until = until

    async def release(self) -> None:
        """Give up the turn. If PD cannot be reached, the barrier expires by itself."""
        self._until = -math.inf
        if self._may_be_set:
            with contextlib.suppress(TikvError):
                await self._backend.delete_gc_barrier(self._name, self._rt.now() + _RELEASE_S)
                self._may_be_set = False

    async def _set(self) -> float:
        """Set the barrier, and return until when it is sure to last."""
        asked = self._rt.now()
        self._may_be_set = True
        await self._backend.set_gc_barrier(self._name, _FAR_FUTURE, TTL_S, asked + RENEW_S)
        return asked + TTL_S - _MARGIN_S

    async def _rivals(self) -> list[str]:
        barriers = await self._backend.gc_barriers(self._rt.now() + RENEW_S)
        return [one.name for one in barriers if one.name.startswith(self._prefix) and one.name != self._name]
