"""A GC barrier that is renewed while a long read runs, and that expires if the process dies.

    with HeldBarrier(db, "report") as ts:
        snapshot = db.snapshot(ts)

Older Go clients collect garbage without regard to barriers, and a renewal can fail. So the end of the block checks the
safe point, and raises SnapshotTooOld if the reads may have missed data.
"""

import contextlib
import logging
import uuid
from types import TracebackType
from typing import Final

from pytikv.calls.current import forget_ambient
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.gc.barrier_names import StoredName
from pytikv.errors import ClientClosed, InvalidArgument, SnapshotTooOld, TikvError
from pytikv.observe.telemetry import forget_record
from pytikv.rt.interface import Task
from pytikv.types import Timestamp

BARRIER_TTL_S: Final = 600
_RENEWALS_PER_TTL: Final = 5
_ATTEMPTS: Final = 10

logger: Final = logging.getLogger("pytikv")


def barrier_name(purpose: str, ts: int | None, owner: str = "") -> str:
    """Return the name of a held barrier."""
    return StoredName(f"pytikv-{purpose}-{ts}" + (f"-{owner}" if owner else ""))


def new_owner(ts: int | None) -> str:
    """Return a suffix that makes the barrier name unique among the readers of `ts`, or "" for a new timestamp."""
    return "" if ts is None else uuid.uuid4().hex[:12]


class AsyncHeldBarrier:
    """Keeps the data of `ts` (None: now) readable during an `async with` block, which gets the timestamp.

    Each block has its own barrier. With `resumable`, the barrier stays for `BARRIER_TTL_S` after an error, and a later
    call that passes the same `owner` takes it over. Raises SnapshotTooOld, at the start or the end of the block.
    """

    def __init__(
        self,
        db: AsyncTransactionClient,
        purpose: str,
        ts: int | None = None,
        *,
        resumable: bool = False,
        owner: str | None = None,
    ) -> None:
        self._db = db
        self._purpose = purpose
        self._ts = ts
        self._owner = new_owner(ts) if owner is None else owner
        self._resumable = resumable
        self._renewals: Task[None] | None = None
        self._snapshot: object = None

    @property
    def _name(self) -> str:
        return barrier_name(self._purpose, self._ts, self._owner)

    async def __aenter__(self) -> Timestamp:
        ts = await self._set_now() if self._ts is None else await self._set(self._ts)
        # An embedded store spares this snapshot, even if the machine is suspended until the barrier has expired.
        self._snapshot = self._db.snapshot(ts)
        self._renewals = self._db._connection.rt.spawn(self._renew(ts), name="renew a GC barrier")
        return ts

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        assert self._renewals is not None
        assert self._ts is not None
        self._renewals.cancel()
        try:
            if error is None:
                await self._check(self._ts)
        finally:
            self._snapshot = None
        if error is None or (isinstance(error, Exception) and not self._resumable):
            # A barrier that cannot be deleted expires.
            with contextlib.suppress(TikvError):
                await self._db.delete_gc_barrier(self._name)

    async def check(self) -> None:
        """Raise SnapshotTooOld if the reads so far may have missed data."""
        assert self._ts is not None
        await self._check(self._ts)

    async def _set_now(self) -> Timestamp:
        # A collection with a very short life time can pass a new timestamp before the barrier is set.
        for _ in range(_ATTEMPTS - 1):
            with contextlib.suppress(SnapshotTooOld):
                return await self._set(await self._db.current_timestamp())
        return await self._set(await self._db.current_timestamp())

    async def _set(self, ts: int) -> Timestamp:
        self._ts = int(ts)
        try:
            await self._db.set_gc_barrier(self._name, ts, BARRIER_TTL_S)
        except InvalidArgument:
            await self._check(ts)
            raise
        return Timestamp(ts)

    async def _check(self, ts: int) -> None:
        state = await self._db.gc_state()
        safe_point = max(state.txn_safe_point, state.gc_safe_point)
        if safe_point > ts:
            raise SnapshotTooOld(
                f"garbage collection has passed the timestamp {int(ts)}: the safe point is {int(safe_point)}"
            )

    async def _renew(self, ts: int) -> None:
        forget_ambient()
        forget_record()
        rt = self._db._connection.rt
        while True:
            await rt.sleep(BARRIER_TTL_S / _RENEWALS_PER_TTL)
            try:
                await self._db.set_gc_barrier(self._name, ts, BARRIER_TTL_S)
            except ClientClosed:
                return
            except TikvError as error:
                logger.warning("the GC barrier %s could not be renewed: %s", self._name, error)


class HeldBarrier:
    """Like `AsyncHeldBarrier`, for a blocking client and a `with` block."""

    def __init__(
        self,
        db: TransactionClient,
        purpose: str,
        ts: int | None = None,
        *,
        resumable: bool = False,
        owner: str | None = None,
    ) -> None:
        self._rt = db._rt
        self._core = AsyncHeldBarrier(db._core, purpose, ts, resumable=resumable, owner=owner)

    def __enter__(self) -> Timestamp:
        return self._rt.run(self._core.__aenter__())

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._rt.leave(self._core.__aexit__(kind, error, traceback), error)
