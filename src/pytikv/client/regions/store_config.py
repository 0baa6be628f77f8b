"""Asks stores for their API version, and whether they have TTLs.

TiKV refuses requests of another API version before it reads any data, and the refusal names its own version. No store
accepts a request with API v1ttl (clients of such a store use v1), so a RawGet with v1ttl always gets that response.
This needs neither a region nor the status port, which is often unreachable: TiKV registers its status address as
`127.0.0.1:20180` by default.

Responses are cached for the life of the client, because a store cannot change its version. Failures are not cached.

Source: TiKV src/storage/mod.rs (check_api_version) and errors.rs, the same from 5.4 to 9.0. Older versions have API v1
and do not respond like this.
"""

import dataclasses
import enum
import re
from collections.abc import Callable, Sequence
from typing import Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.calls.interceptors import Proceed, RpcInfo
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.connections.rpc_errors import is_transient
from pytikv.client.connections.rpcs import RAW_GET
from pytikv.client.regions.replica_selector import is_tiflash
from pytikv.client.regions.stores import CachedStore, StoreCache
from pytikv.codec.hot_raw import context_field
from pytikv.errors import ConfigError, ConnectionFailed, DeadlineExceeded, Overloaded, TikvError, UnsupportedByServer
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture
from pytikv.settings.client_config import ClientConfig
from pytikv.wire.errors import RpcError

_QUICK_S: Final = 1.0
"""All stores are asked within this time: the second after half of it, the third after three quarters, and so on."""
_PATIENCE_S: Final = 5.0
_QUESTION: Final = context_field(kvrpcpb.Context(api_version=kvrpcpb.V1TTL).SerializeToString())
_ANSWER: Final = re.compile(r"storage: (V1ttl|V1|V2)\b")


class Storage(enum.Enum):
    """The API version of a store's data."""

    V1 = "V1"
    V1TTL = "V1ttl"
    V2 = "V2"

    @property
    def api_version(self) -> int:
        """The option `api_version` for clients of the store."""
        return 2 if self is Storage.V2 else 1


def agreed_version(found: Storage | None, config: ClientConfig, *, is_raw: bool) -> int:
    """Return the API version for a client: the given version, else that of the stores, else 1.

    Raises ConfigError if the two differ, and for transactions on v1ttl stores, which do not support them.
    """
    wanted = config.api_version
    if found is None:
        return wanted or 1
    if config.keyspace is not None and found is not Storage.V2:
        raise ConfigError(f"the stores have API v1, which has no keyspaces: remove the keyspace {config.keyspace!r}")
    if wanted not in (None, found.api_version):
        raise ConfigError(
            f"the client was opened with api_version={wanted}, but the stores have API v{found.api_version}: pass "
            f"api_version={found.api_version} (in the URL: ?api_version={found.api_version}), or leave the option out"
        )
    if found is Storage.V1TTL and not is_raw:
        raise ConfigError(
            "the stores have storage.enable-ttl in API v1 (v1ttl) and allow raw data only: for transactions use a "
            "cluster without it, or with API v2"
        )
    return found.api_version


class _Found(Exception):
    """Raised with the first `Storage` that a store names, to end the questions to the others."""


def _may_tell_later(errors: Sequence[Exception]) -> bool:
    """Return whether it is worth asking again, given the error of each store. A ValueError is an old store."""
    if any(isinstance(error, ValueError) for error in errors):
        return False
    return not errors or any(_is_outage(error) for error in errors)


def _is_outage(error: Exception) -> bool:
    if isinstance(error, RpcError):
        return is_transient(error)
    return isinstance(error, (ConnectionFailed, DeadlineExceeded, Overloaded))


class StoreConfigs:
    """The API versions of all stores, requested when needed. Safe for threads and tasks."""

    def __init__(self, rt: Runtime, stores: StoreCache, pool: ConnectionPool) -> None:
        self._rt = rt
        self._stores = stores
        self._pool = pool
        self._known: dict[int, Storage] = {}

    async def find_version(self, deadline: float) -> Storage | None:
        """Like `ask_stores`, but return None if no store responds."""
        try:
            return await self.ask_stores(deadline)
        except ConnectionFailed:
            return None

    async def ask_stores(self, deadline: float) -> Storage | None:
        """Return the version of the first store that names one, or None if those that respond do not.

        The next store is asked when one has failed or is late, and the late one may still respond. No store is asked
        twice, so that many new clients do not keep an overloaded cluster busy. Raises ConnectionFailed if all stores
        are down, or silent for 5 s.
        """
        stores = [store for store in self._stores.entries() if store.address and not is_tiflash(store.labels)]
        began = self._rt.now()
        until = min(began + _PATIENCE_S, deadline)
        failures = [SharedFuture[Exception]() for _ in stores]

        async def ask(turn: int) -> None:
            if turn:
                with ignore_timeout():
                    await self._rt.wait(failures[turn - 1], min(began + _QUICK_S * (1 - 0.5**turn), until))
            try:
                storage = await self._ask(stores[turn], until)
            except (TikvError, RpcError, ValueError) as error:
                failures[turn].set_result(error.with_traceback(None))
            else:
                raise _Found(storage)

        try:
            await self._rt.gather(*(ask(turn) for turn in range(len(stores))))
        except _Found as found:
            return Storage(found.args[0])
        errors = [failure.result() for failure in failures]
        if _may_tell_later(errors):
            raise ConnectionFailed(
                f"no store has reported its API version: {errors[-1] if errors else 'PD knows none'}"
            )
        return None

    async def version_at(self, address: str, deadline: float) -> Storage | None:
        """Return the version of one store, or None if it does not say. Raises ConnectionFailed if it may say later."""
        store = next((store for store in self._stores.entries() if store.address == address), None)
        if store is None:
            raise ConnectionFailed(f"the store at {address} has moved")
        try:
            return self._known.get(store.id) or await self._ask(store, deadline)
        except (TikvError, RpcError, ValueError) as error:
            if _is_outage(error):
                raise ConnectionFailed(f"store {store.id} has not reported its API version: {error}") from None
            return None

    async def require_ttl(self, store_id: int, declared: bool | None, deadline: float) -> None:
        """Check that a store has TTL, because RawGetKeyTTL crashes a TiKV without TTL.

        `declared` is the option `ttl`, which replaces the check. Raises UnsupportedByServer if the store has no TTL,
        and ConfigError if it does not say. If the store is down, raises the error of the connection or the RPC.
        """
        if declared:
            return
        if declared is False or (self._known.get(store_id) or await self._of(store_id, deadline)) is Storage.V1:
            raise UnsupportedByServer("the store does not support TTLs (storage.enable-ttl is off)")

    async def _of(self, store_id: int, deadline: float) -> Storage:
        try:
            store = await self._stores.resolve(store_id, deadline)
            if not store.address:
                raise ConnectionFailed(f"store {store_id} has left the cluster")
            return await self._ask(store, deadline)
        except (RpcError, ValueError) as error:
            if isinstance(error, RpcError) and is_transient(error):
                raise
            raise ConfigError(
                f"could not find out whether store {store_id} has TTL: {error}. If storage.enable-ttl is on, pass "
                "ttl=True"
            ) from error

    async def _ask(self, store: CachedStore, until: float) -> Storage:
        """Request a store's version. Raises TikvError, RpcError, ValueError."""
        channel = await self._pool.channel(store.way, until)
        answer = RAW_GET.read(await channel.unary(RAW_GET.path, _QUESTION, deadline=until))
        if answer.region_error.HasField("server_is_busy"):
            raise Overloaded(f"store {store.id} is busy")
        found = _ANSWER.search(answer.error)
        if found is None:
            raise ValueError("the store's response has no API version")
        storage = self._known[store.id] = Storage(found[1])
        return storage


# --- assumed version --------------------------------------------------------------------------------------------------
# Confirms the API version of a client that found no store while it connected.
#
# The stores do not refuse every request of the wrong version. With API v2, they take keys of API v1 that begin with `m`
# or `t` for TiDB's, and they check no split or watch. So such a client sends no request until a store has named its
# version. Code that acts on the version before its first request, such as garbage collection, calls `confirm_version`
# of its backend.
#
# Source: TiKV src/storage/mod.rs (check_api_version).


@dataclasses.dataclass(frozen=True, slots=True, eq=False)
class AssumedVersion:
    """An interceptor that asks for the store's version first. `on_confirmed` is called once it is no longer needed."""

    configs: StoreConfigs
    config: ClientConfig
    is_raw: bool
    on_confirmed: Callable[[], None]

    async def __call__(self, rpc: RpcInfo, proceed: Proceed) -> bytes:
        """Send an RPC after `confirm`."""
        await self.confirm(rpc.address, rpc.deadline)
        return await proceed(rpc)

    async def confirm(self, address: str, deadline: float) -> None:
        """Ask a store. Raises ConfigError if it has another version, and ConnectionFailed if it does not respond."""
        self._compare(await self.configs.version_at(address, deadline))

    async def confirm_with_any(self, deadline: float) -> None:
        """Like `confirm`, with the first store that responds."""
        self._compare(await self.configs.ask_stores(deadline))

    def _compare(self, found: Storage | None) -> None:
        if found is Storage.V2 and self.config.api_version is None:
            raise ConfigError(
                "no store responded while the client connected, so it assumed API v1, but the stores have API v2: "
                "connect again, and pass api_version=2 (in the URL: ?api_version=2) so that this cannot happen"
            )
        if found is not None:
            agreed_version(found, self.config, is_raw=self.is_raw)
            self.on_confirmed()
