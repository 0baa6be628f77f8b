"""A store inside the process, with everything that raw and transactional clients share.

This is where the client half and the server half meet. `open_embedded` opens a *store* (engine, PD's timestamps and
keyspaces, raw and transactional commands), or joins the store that this process already has at that path. All clients
of one path, or of one ``:memory:NAME``, share a store, and the last client closes the store. ``:memory:`` is private to
its client. The engine refuses other processes and names the process that has the store open.

*API version*: a new store gets `api_version` (default 2; 1 with `ttl=True` is v1ttl). An existing one keeps its
version, and asking for another raises ConfigError. Only API v2 separates raw and transactional keys; use only one kind
in a store with version 1.

*Waiting*: short reads and writes run in the calling thread, or on the event loop, where other tasks get a turn after
every few hundred keys. Longer work runs in another thread. A
write is applied first and then waits for the disk. Threads share the engine's group commit, and the tasks of a loop
share a `Combiner`. With `sync=off`, and in memory, there is no wait. If the deadline passes during the wait, the
outcome is UNDETERMINED: the write is visible, but a crash of the machine may undo it.

*Cleaning*: expired raw values, and in API v2 replaced versions, are removed in the background after writes
(`server.storage.raw_cleaning`). Commits remove the old versions of transactions (`collector`).

*Watching*: `feeds` has the streams of changes.

*Fork*: a child process must not touch the engine. `client.lifetime` closes its clients there, and the store is
never freed there, because its destructor would wait for threads of the parent.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.current import end_of_call
from pytikv.codec import api
from pytikv.codec.api import KeyCodec
from pytikv.embedded.collector import Collector
from pytikv.errors import ClientClosed, ConfigError, DeadlineExceeded, Outcome, StorageError
from pytikv.introspection.memory import keep_for_ever
from pytikv.observe.state import ClusterStats
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.forks import FORKED, is_same_process, notice_fork
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import Combiner
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.meta import EngineMeta, check_alone, check_format, stored_api_version
from pytikv.server.engine.opening import open_engine
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.server import PdConfig, PdServer
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.causal_ts import CausalTs
from pytikv.server.storage.raw import open_raw as open_raw_storage
from pytikv.server.storage.raw_cleaning import RawCleaning
from pytikv.settings.client_config import ClientConfig, check_config
from pytikv.settings.url import Target
from pytikv.types import MAX_TIMESTAMP

if TYPE_CHECKING:
    from pytikv.client.watch.stores import Stores
    from pytikv.embedded.feeds import EmbeddedFeeds
    from pytikv.server.feed.stream import FeedStream
    from pytikv.server.storage.txn_storage import TxnStorage


_TIMESTAMPS_PER_BATCH: Final = 1 << 17
INLINE_KEYS: Final = 512
"""Work on more keys runs in another thread."""
MAX_SCAN_BYTES: Final = 16 << 20
"""A scan that meets larger values than it expected reads fewer pairs instead of filling the memory."""
TURN_KEYS: Final = 256
"""After work on so many keys, other tasks of an event loop get a turn: about every millisecond."""
_SHARE_KEYS: Final = 32
"""Busy tasks share a turn, but each gets at least so many keys, so that short transactions are not interrupted."""


class EmbeddedStore:
    """A store that clients share. Made by `open_store`; each user calls `release` once."""

    def __init__(
        self, engine: Engine, version: ApiVersion, time: Callable[[], float], bits: Callable[[int], int]
    ) -> None:
        check_format(engine, version.value)
        check_alone(engine)
        self.engine = engine
        self.api_version = version
        # A snapshot of an embedded store at a given time is exact to the millisecond.
        self.pd = PdServer(EngineMeta(engine), PdConfig(tso_step_ms=1), time=time, getrandbits=bits)
        self.collector = Collector(engine, self.pd)
        self.pd.oracle.save_bound()
        # A store in memory takes no timestamp before its first use, so that a test can still set a date in the past.
        causal_ts = CausalTs(self.pd.get_ts, _TIMESTAMPS_PER_BATCH, is_lazy=not engine.path)
        self.raw = open_raw_storage(engine, version, now_s=time, causal_ts=causal_ts)
        self._time = time
        self._txn: TxnStorage | None = None
        self._feeds: EmbeddedFeeds | None = None
        self.cleaning = RawCleaning(self.raw)
        self.long_commands: list[None] = []
        """One entry for each transactional command that works on many keys."""
        self.users = 1
        self.key: str | None = None

    @property
    def txn(self) -> TxnStorage:
        """The transactional commands, created on first use."""
        if self._txn is None:
            from pytikv.server.storage.txn_storage import TxnStorage

            with _guard:
                if self._txn is None:
                    is_new = self.pd.oracle.physical_ms == 0
                    self._txn = TxnStorage(
                        self.engine, self.api_version, now_s=self._time, current_ts=self.pd.get_ts, is_new=is_new
                    )
                    self._txn.reads.max_scan_bytes = MAX_SCAN_BYTES
        return self._txn

    def latest_values(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return the committed values of those transactional keys that exist, ignoring locks."""
        if self._txn is None and not self.engine.path:
            # No transaction has used this store, and a raw client need not load their code.
            return []
        request = kvrpcpb.BatchGetRequest(keys=keys, version=MAX_TIMESTAMP)
        request.context.isolation_level = kvrpcpb.RC
        return [pair.value for pair in self.txn.reads.kv_batch_get(request).pairs]

    def open_feed(self, rt: Runtime, client: object, *, sync: bool) -> FeedStream:
        """See `EmbeddedFeeds.open`. Raises ClientClosed."""
        from pytikv.embedded.feeds import EmbeddedFeeds

        with _guard:
            if not self.users:
                raise ClientClosed("the client was closed")
            if self._feeds is None:
                self._feeds = EmbeddedFeeds(self.engine, self.txn, self.pd)
            return self._feeds.open(rt, client, sync=sync)

    def close_feeds(self, client: object, *, waits: bool) -> None:
        """Close the change feeds of a client. Their snapshots would keep the engine open."""
        if self._feeds is not None:
            self._feeds.close(client, waits=waits)

    def keyspace_id(self, name: str | None) -> int:
        """Return the id of a keyspace, which is created if needed. Raises ConfigError for an invalid name."""
        if name is None:
            return api.DEFAULT_KEYSPACE_ID
        known = next((meta for meta in self.pd.keyspaces.all() if meta.name == name), None)
        try:
            return (known or self.pd.create_keyspace(name)).id
        except PdError as error:
            raise ConfigError(f"keyspace: {error}") from error

    def clean(self) -> None:
        """Remove the garbage of raw writes if a cleaning round is due."""
        try:
            self.cleaning.clean()
        except StorageError:
            # If no users are left, the engine was closed meanwhile.
            if self.users:
                raise

    def release(self) -> None:
        """End one use. The last one closes the engine."""
        with _guard:
            self.users -= 1
            if self.users:
                return
            if self.key is not None and _stores.get(self.key) is self:
                del _stores[self.key]
            self.engine.close()


_guard = mutex()
_stores: dict[str, EmbeddedStore] = {}


def open_store(target: Target, config: ClientConfig, rt: Runtime) -> EmbeddedStore:
    """Open the store at `target`, or join it if this process has it open already. Blocks on disk I/O.

    Raises StorageError (used by another process, damaged, not writable) and ConfigError (another API version, or a
    store of a cluster).
    """
    key = _place(target)
    with _guard:
        store = _stores.get(key) if key is not None else None
        if store is None:
            store = _make(target, config, rt)
            store.key = key
            if key is not None:
                _stores[key] = store
        else:
            _check_version(str(target), store.api_version, config)
            store.users += 1
        return store


def _place(target: Target) -> str | None:
    if target.path is not None:
        return os.path.realpath(target.path)
    return None if target.name is None else f":memory:{target.name}"


def _make(target: Target, config: ClientConfig, rt: Runtime) -> EmbeddedStore:
    engine = open_engine(target.path, config.sync)
    try:
        stored = stored_api_version(engine)
        version = ApiVersion(stored) if stored is not None else _wanted(config)
        _check_version(str(target), version, config)
        return EmbeddedStore(engine, version, rt.time, rt.rng.getrandbits)
    except BaseException:
        engine.close()
        raise


def _wanted(config: ClientConfig) -> ApiVersion:
    if config.api_version == 1:
        return ApiVersion.V1TTL if config.ttl else ApiVersion.V1
    return ApiVersion.V2


def _check_version(place: str, version: ApiVersion, config: ClientConfig) -> None:
    present = 2 if version is ApiVersion.V2 else 1
    if config.api_version not in (None, present):
        raise ConfigError(
            f"{place} has api_version {version.value} and cannot be opened with api_version={config.api_version}: "
            "remove the option, or use another path"
        )
    if config.ttl is not None and config.ttl is not version.has_ttl:
        raise ConfigError(f"{place} has api_version {version.value}: remove the option ttl={config.ttl}")


Flushes = Combiner[int, None]


class Opened(NamedTuple):
    """The result of `open_embedded`."""

    store: EmbeddedStore
    config: ClientConfig
    codec: KeyCodec
    flushes: Flushes


class EmbeddedView:
    """The common base of `EmbeddedRaw` and `EmbeddedTxn`, for one set of options."""

    def __init__(self, rt: Runtime, opened: Opened) -> None:
        self.rt = rt
        self._opened = opened
        self._store, self.config, self.codec, self._flushes = opened
        self._engine = self._store.engine
        self._is_durable = self.config.sync and bool(self._engine.path)
        self._is_async = not rt.exclusive_connections
        self._turn = math.inf if rt.exclusive_connections else TURN_KEYS
        self._busy = 0  # tasks that let others run

    def observe(self, is_observed: bool) -> None:
        """Do nothing: there are no requests to record."""

    def stats(self, target: str) -> ClusterStats:
        """Return empty statistics: there are no connections."""
        return ClusterStats(target)

    def pd_members(self) -> list[str]:
        """Return no addresses: there is no PD."""
        return []

    @property
    def cluster_id(self) -> int:
        """The id that the store got when it was created."""
        return self._store.pd.cluster_id

    async def confirm_version(self) -> None:
        """Do nothing: the version is that of the store."""

    async def peek(self, keys: Sequence[bytes], *, is_raw: bool) -> list[bytes]:
        """Return the latest values of those raw or transactional keys that exist."""
        if is_raw:
            values = [self._store.raw.get(self.codec.encode_key(key), self.config.cf) for key in keys]
            return [value for value in values if value is not None]
        codec = self.codec.for_transactions()
        return self._store.latest_values([codec.encode_key(key) for key in keys])

    async def region_borders(self, start: bytes, end: bytes) -> list[bytes]:
        """Return no borders: there is only one region."""
        return []

    def open_feed(self) -> FeedStream:
        """Open a stream of transactional changes, which ends with this client. See `embedded.feeds`."""
        # All views of a client share its flushes, so these identify the client.
        return self._store.open_feed(self.rt, self._flushes, sync=self._is_durable)

    def watched_stores(self, *, any_version: bool) -> Stores:
        from pytikv.client.watch.stores import OneStore

        return OneStore(self.open_feed)

    async def close(self) -> None:
        """Release the store."""
        self._store.close_feeds(self._flushes, waits=True)
        await self.rt.run_blocking(self._store.release)
        self._flushes.close()

    def abandon(self, *, forked: bool) -> None:
        """Release the store at once. In a forked child, keep it in memory for ever."""
        if forked:
            # RocksDB's destructor must never run here, not even at exit: it would wait for the parent's threads.
            keep_for_ever(self._store)
            _stores.clear()
        else:
            self._store.close_feeds(self._flushes, waits=False)
            self._store.release()

    def _check_process(self) -> None:
        """Raise ClientClosed after a fork that was not noticed yet, and InvalidArgument in another event loop.

        The store could serve any loop, but a cluster's client cannot, and tests must show that.
        """
        if not is_same_process[0]:
            notice_fork()
            raise ClientClosed(FORKED)
        if self._is_async:
            self.rt.check_loop()

    def _check_call(self) -> None:
        """Raise if the call has no time left, or the store belongs to the parent of a fork."""
        if self._is_async:
            self._check_process()
        now = self.rt.now()
        if now >= end_of_call(now, self.config):
            raise DeadlineExceeded("the deadline had passed before the call began")

    async def _begin(self, keys: float = 1) -> None:
        """Check the time, and count the keys of a call that is about to begin."""
        self._check_call()
        self._turn -= keys
        if self._turn < 0:
            await self._end_turn()

    async def _end_turn(self) -> None:
        """Let other tasks of the loop run."""
        self._busy += 1
        try:
            await self.rt.sleep(0)
        finally:
            self._turn = max(TURN_KEYS // self._busy, _SHARE_KEYS)
            self._busy -= 1

    async def _read[T](self, count: int, function: Callable[..., T], *args: object) -> T:
        """Run a short read here, and a longer read in another thread."""
        return function(*args) if count <= INLINE_KEYS else await self.rt.run_blocking(function, *args)

    async def _wait_durable(self, ticket: int, deadline: float | None = None) -> None:
        """Wait until the change is on disk."""
        rt = self.rt
        # A blocking client may block its thread.
        if rt.exclusive_connections:
            self._engine.flush(ticket)
            return
        try:
            await self._flushes.submit(ticket, end_of_call(rt.now(), self.config) if deadline is None else deadline)
        except TimeoutError:
            pass_interrupt()
            text = "the write was applied, but the disk did not confirm it in time"
            raise DeadlineExceeded(text, outcome=Outcome.UNDETERMINED) from None


async def open_embedded(rt: Runtime, target: Target, config: ClientConfig, *, is_raw: bool) -> Opened:
    """Open the store at `target`, or join it if this process has it open already. Raises like `open_store`."""
    if config.interceptors:
        raise ConfigError(
            "an embedded store gets no requests, so it cannot run interceptors: "
            "leave the option out, or use a server such as pytikv.testing.ServerProcess"
        )
    store = await rt.run_blocking(open_store, target, config, rt)
    try:
        version = 2 if store.api_version is ApiVersion.V2 else 1
        config = check_config(config.replace(api_version=version, ttl=store.api_version.has_ttl))
        keyspace_id = await rt.run_blocking(store.keyspace_id, config.keyspace)
        if config.gc_life_time is not None:
            await rt.run_blocking(store.collector.set_life_time, config.keyspace, config.gc_life_time)
        v1 = api.raw_v1() if is_raw else api.txn_v1()
        codec = api.v2(keyspace_id, is_raw=is_raw) if version == 2 else v1
    except BaseException:
        store.release()
        raise

    async def flush(tickets: list[int]) -> list[None]:
        await rt.run_blocking(store.engine.flush, max(tickets))
        return [None] * len(tickets)

    return Opened(store, config, codec, Combiner(rt, flush, max_batch=1 << 16))
