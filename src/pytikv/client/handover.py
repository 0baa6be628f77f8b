"""Hand a client over to the workers of a job, in other threads or processes. For the library itself."""

import contextlib
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Required, TypedDict, Unpack

from pytikv.client.base import AsyncBase, ConnectTarget
from pytikv.client.blocking_base import BlockingBase
from pytikv.client.connecting import Connecting
from pytikv.client.pages import BatchSize, Pair
from pytikv.client.raw.blocking import RawClient
from pytikv.client.txn.blocking.client import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables import access
from pytikv.client.txn.reads import restores
from pytikv.client.txn.reads.unchanged import Seen, is_unchanged
from pytikv.client.txn.watching import new_watch
from pytikv.client.txn.writes.plan import BULK_PREWRITE_BYTES
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import Change
from pytikv.errors import ConfigError, InvalidArgument, are_keys_redacted, redact_keys
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.types import KeyRange

Client = AsyncBase[Any] | BlockingBase[Any]


class Address(NamedTuple):
    """All that another process needs to connect like a client. That process's environment is ignored."""

    kind: type[BlockingBase[Any]]
    place: Target
    config: ClientConfig
    cluster_id: int
    redacts_keys: bool

    def connect(self) -> BlockingBase[Any]:
        """Return a blocking client. Raises like `connect`, and ConfigError if the address leads to another cluster."""
        if self.redacts_keys:
            redact_keys(True)
        rt = CallerRuntime()
        try:
            core = rt.run(self.kind._CORE._open_place(rt, self.place, self.config))
        except BaseException:
            rt.close()
            raise
        core._connection.drop_runtime = rt.close
        client = self.kind(core, rt)
        if client.cluster_id != self.cluster_id:
            client.close()
            raise ConfigError(
                f"{self.place} leads to another cluster on this worker than on the caller: connect with an address "
                "that is the same for all machines"
            )
        return client


def connect_for_admin[BlockingT: BlockingBase[Any]](
    client_type: type[BlockingT], target: ConnectTarget, **options: Any
) -> BlockingT:
    """Like `connect`, but also during an unfinished restore. For tools that serve no data to an application."""
    return client_type._connect(target, options, needs_all_data=False)


def connect_async_for_admin[AsyncT: AsyncBase[Any]](
    client_type: type[AsyncT], target: ConnectTarget, **options: Any
) -> Connecting[AsyncT]:
    """Like `connect_for_admin`, for an asyncio client."""
    return Connecting(client_type._connect(target, options, needs_all_data=False))


def _core(client: Client) -> AsyncBase[Any]:
    core: AsyncBase[Any] = client._core if isinstance(client, BlockingBase) else client
    return core


def runtime_of_client(client: Client) -> Runtime:
    """Return the runtime on which the coroutines of a client run."""
    return _core(client)._connection.rt


def _address(core: AsyncBase[Any]) -> Address:
    if inspect.iscoroutinefunction(core.config.token_provider):
        raise InvalidArgument("the workers of an executor have blocking clients, so token_provider cannot be async")
    kind = TransactionClient if isinstance(core, AsyncTransactionClient) else RawClient
    config = core.config.replace(gc_interval=None)
    return Address(kind, core._connection.present_place(), config, core.cluster_id, are_keys_redacted())


def address_of(client: Client) -> Address:
    """Return the address for other processes. Raises InvalidArgument if they cannot connect like the client."""
    core = _core(client)
    if core._connection.place.scheme == "embedded":
        raise InvalidArgument(
            "an embedded store belongs to one process, so the workers of this executor cannot reach it: use a "
            "ThreadPoolExecutor, or share the store with `pytikv serve`"
        )
    return _address(core)


@contextlib.contextmanager
def blocking_client(client: Client) -> Iterator[BlockingBase[Any]]:
    """Provide a client that any thread may use: `client` itself, or a blocking equivalent. Raises InvalidArgument."""
    if isinstance(client, BlockingBase):
        yield client
        return
    if isinstance(owner := client._connection.rt, CallerRuntime):
        # This is the core of a blocking client, whose runtime serves all threads.
        kind = TransactionClient if isinstance(client, AsyncTransactionClient) else RawClient
        yield kind(client, owner)  # type: ignore[arg-type]  # the class was chosen to fit
        return
    if client._connection.place.is_private:
        raise InvalidArgument(
            "embedded://:memory: belongs to one client, so the threads of an executor cannot reach it: use "
            "embedded://:memory:NAME, or jobs= in place of executor="
        )
    with _address(client).connect() as own:
        yield own


# --- bulk access ------------------------------------------------------------------------------------------------------
# What backups and copies may use of the blocking clients beyond their public methods. For the library itself.
#
# Code in `backup/` touches no private attribute of a client. It calls these functions instead, so the type checkers see
# every use.


def confirm_version(client: RawClient | TransactionClient) -> None:
    """Ask the stores for their API version, if the client has only assumed it."""
    client._rt.run(client._core._backend.confirm_version())


def use_large_requests(db: TransactionClient) -> None:
    """Let a client that writes only large batches send them in fewer requests."""
    backend = db._core._backend
    backend.prewrite_bytes = max(backend.prewrite_bytes, BULK_PREWRITE_BYTES)


def scan_pages(
    view: RawClient | Snapshot, start: bytes, end: bytes, limit: int | None, batch_size: BatchSize
) -> Callable[[], Sequence[Pair]]:
    """Return a function that returns the next page of a scan. The function may be called again after an error."""
    pages = view._core._scan(start, end, limit, False, False, batch_size)
    return lambda: view._rt.run(pages.next_page())


def put_all(txn: Transaction, pairs: Mapping[bytes, bytes]) -> None:
    """Like `batch_put`, for pairs that are restored or copied. They are written as they are, without any check."""
    if not txn._core._write_at_once(pairs):
        txn._rt.run(txn._core._write_all(pairs))


def last_restore(snapshot: Snapshot, ranges: Sequence[tuple[bytes, bytes]]) -> int:
    """Return the timestamp of the last restore or copy into any of some ranges, or 0."""
    return snapshot._rt.run(restores.last_restore(snapshot._core, ranges))


def are_unchanged(db: TransactionClient, seen: Sequence[Seen]) -> list[bool]:
    """Ask about all ranges at once; see `unchanged.is_unchanged`."""
    backend = db._core._backend

    async def ask() -> list[bool]:
        return await backend.rt.gather(*(is_unchanged(backend, each) for each in seen))

    return db._rt.run(ask())


def flush_portion(txn: Transaction, writes: Mapping[bytes, bytes | None]) -> None:
    """Send writes of a pipelined transaction now. None deletes. Raises UnsupportedByServer before TiKV 8.0."""
    txn._rt.run(access.flush_portion(txn._core, writes))


class LogOptions(TypedDict, total=False):
    """The options of `TransactionClient.watch` that `watch_log` takes."""

    buffer_bytes: Required[int]
    api_v1: bool
    any_version: bool


def watch_log(db: TransactionClient, keys: KeyRange, ts: int | None, **options: Unpack[LogOptions]) -> Watch[Change]:
    """Watch from `ts` in commit order, with large transactions in portions, and restores like other writes."""
    start, end = keys
    connection, backend = db._core._connection, db._core._backend
    core = new_watch(connection, backend, None, start, end, start_ts=ts, ordered=False, is_log=True, **options)
    return Watch(db._rt.run(core.__aenter__()), db._rt)


def next_changes(watch: Watch[Change], timeout: float) -> list[Change]:
    """Return the changes of the next batch, or none if none comes within `timeout` seconds."""
    return watch._next_changes(timeout)
