"""The garbage collection that an embedded store runs by itself.

There is no thread and no timer: commits do the work, before they write. A *round* raises the safe points, and then
walks through all write records. Each commit walks a part that grows with its own size, so the collection keeps up with
any rate of writes, and a store that is only read loses nothing. The position of the walk is stored, so that programs
that run only briefly complete a round together.

A round stops at barriers, and at the `Reader`s that are still referenced: snapshots, open transactions and open
watches. Once in each interval between rounds, a commit stores its timestamp as the *mark*. Until the store has been
open for an interval, a round counts the life time back from the previous mark instead of the present. So a program that
has not run for a week has one interval from the first commit to resume its watch, even if it restarts.

The column family ``meta`` has `gc/life_time/KEYSPACE` in decimal seconds, `gc/mark` in decimal, and `gc/position`
during a round.
"""

from __future__ import annotations

import logging
import weakref
from typing import TYPE_CHECKING, Final

from pytikv.calls.outcome import uncounted
from pytikv.codec import api
from pytikv.errors import ClientClosed, TikvError
from pytikv.rt.own_command import running_commands
from pytikv.server.engine.interface import CF_WRITE, Engine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.keyspaces import DEFAULT_KEYSPACE
from pytikv.types import LOGICAL_BITS

if TYPE_CHECKING:
    from pytikv.client.txn.backend.interface import TxnBackend
    from pytikv.client.txn.backend.shared_state import Reader
    from pytikv.server.storage.txn_storage import TxnStorage

DEFAULT_LIFE_TIME_S: Final = 86_400.0
ROUNDS_PER_LIFE_TIME: Final = 4
RECORDS_PER_COMMIT: Final = 512
RECORDS_PER_KEY: Final = 4
"""The walk is this much faster than the writes, which bounds the garbage by a fraction of the data."""
_STEP_RECORDS: Final = 8192
_TIME_SHARE: Final = 0.1
"""A commit starts no further step after this share of its time limit."""
_LIFE_TIMES: Final = b"gc/life_time/"
_MARK: Final = b"gc/mark"
_POSITION: Final = b"gc/position"

logger: Final = logging.getLogger("pytikv")


class Collector:
    """The collection of one store. Thread-safe."""

    def __init__(self, engine: Engine, pd: PdServer) -> None:
        self.readers: weakref.WeakSet[Reader] = weakref.WeakSet()
        self.due_ts = 0
        """A commit from this timestamp on must call `collect`."""
        self._engine = engine
        self._meta = EngineMeta(engine)
        self._pd = pd
        self._opened_ts = _span(pd.now_s())
        self._owed_records = 0
        self._token: list[None] = [None]
        """Empty while a commit collects."""

    def set_life_time(self, keyspace: str | None, seconds: float) -> None:
        """Store the life time that a program has given in a keyspace. The longest of all keyspaces applies."""
        key, value = _LIFE_TIMES + (keyspace or DEFAULT_KEYSPACE).encode(), repr(float(seconds)).encode()
        if not running_commands and self._meta.get(key) != value:
            self._meta.write({key: value}, sync=True)
            self.due_ts = 0

    def limit(self, target: int, keyspace: str | None) -> tuple[int, str]:
        """Lower a keyspace's target for the safe point as far as the others' life times need. Also return the cause."""
        others = self._life_times()
        others.pop(keyspace or DEFAULT_KEYSPACE, None)
        if not others:
            return target, ""
        name = max(others, key=others.__getitem__)
        needed_ts = max(0, int(self._pd.oracle.last) - _span(others[name]))
        if target <= needed_ts:
            return target, ""
        return needed_ts, f"the life time of the keyspace {name} ({others[name]:.0f} s)"

    def _life_times(self) -> dict[str, float]:
        return {key.removeprefix(_LIFE_TIMES).decode(): float(value) for key, value in self._meta.scan(_LIFE_TIMES)}

    def _longest_life_time(self) -> float:
        """A keyspace that has versions, but no life time of its own, counts with the default."""
        given = self._life_times()
        longest = max(given.values(), default=DEFAULT_LIFE_TIME_S)
        others = (keyspace.id for keyspace in self._pd.keyspaces.all() if keyspace.name not in given)
        if longest < DEFAULT_LIFE_TIME_S and any(map(self._has_versions, others)):
            return DEFAULT_LIFE_TIME_S
        return longest

    def _has_versions(self, keyspace_id: int) -> bool:
        # The encoding of stored keys leaves their first eight bytes as they are.
        prefix = api.v2(keyspace_id, is_raw=False).prefix
        return any(self._engine.scan(CF_WRITE, prefix, api.prefix_end(prefix)))

    async def collect(self, backend: TxnBackend, storage: TxnStorage, keys: int, deadline: float) -> None:
        """Do the share of a commit of so many keys. A failure is logged, and must not fail the commit."""
        if running_commands:
            return
        self._owed_records += RECORDS_PER_COMMIT + RECORDS_PER_KEY * keys
        try:
            self._token.pop()
        except IndexError:
            return
        try:
            await uncounted(self._collect(backend, storage, deadline))
        except ClientClosed:
            raise
        except TikvError as error:
            logger.warning("the garbage collection of the embedded store failed, and will be retried: %s", error)
        finally:
            self._token.append(None)

    async def _collect(self, backend: TxnBackend, storage: TxnStorage, deadline: float) -> None:
        rt, now_ts = backend.rt, int(self._pd.oracle.last)
        until = rt.now() + _TIME_SHARE * (deadline - rt.now())
        life = _span(self._longest_life_time())
        # This is also the pause after a failure.
        self.due_ts = now_ts + life // ROUNDS_PER_LIFE_TIME
        position = self._meta.get(_POSITION)
        if position is None and await self._begin_round(backend, now_ts, life, deadline):
            position = b""
        while position is not None:
            limit = min(max(self._owed_records, RECORDS_PER_COMMIT), _STEP_RECORDS)
            position = await rt.run_blocking(self._step, storage, position, limit)
            self._owed_records -= limit
            if self._owed_records <= 0 or rt.now() >= until:
                break
        if position is None:
            self._owed_records = 0
        else:
            self.due_ts = 0

    async def _begin_round(self, backend: TxnBackend, now_ts: int, life: int, deadline: float) -> bool:
        """Raise the safe points in the order of `client.txn.admin.gc`. Return False if there is nothing to gain."""
        interval, before = life // ROUNDS_PER_LIFE_TIME, self._pd.gc_states
        mark_ts = int(self._meta.get(_MARK) or 0)
        if now_ts < mark_ts + interval:
            return False
        self._meta.write({_MARK: b"%d" % now_ts}, sync=False)
        present_ts = now_ts if now_ts >= self._opened_ts + interval else mark_ts
        if present_ts - life < before.gc_safe_point + interval:
            return False
        needed = [reader._needed_ts() for reader in self.readers]
        # A reader below the safe point has lost its data already.
        target = min([present_ts - life, *(ts for ts in needed if ts is not None and ts >= before.txn_safe_point)])
        safe_point = (await backend.advance_txn_safe_point(target, deadline)).txn_safe_point
        if safe_point <= before.gc_safe_point:
            return False
        # The import is local, because raw programs load this module too.
        from pytikv.client.txn.admin.locks import resolve_locks

        await resolve_locks(backend, b"", b"", safe_point - 1)
        await backend.rt.run_blocking(self._pd.update_gc_safe_point, safe_point)
        return True

    def _step(self, storage: TxnStorage, position: bytes, limit: int) -> bytes | None:
        following = storage.gc_step(self._pd.gc_safe_point, position, limit=limit)
        self._meta.write({_POSITION: following}, sync=False)
        return following


def _span(seconds: float) -> int:
    """Convert seconds to a difference of timestamps."""
    return int(seconds * 1000) << LOGICAL_BITS
