"""Hand a client over to the workers of a job, in other threads or processes. For the library itself."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Iterator
from typing import Any, NamedTuple

from pytikv.client.base import AsyncBase
from pytikv.client.blocking_base import BlockingBase
from pytikv.client.raw.blocking import RawClient
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.errors import ConfigError, InvalidArgument, are_keys_redacted, redact_keys
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target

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
            raise ConfigError(f"{self.place} is another cluster here: connect with an address that all machines share")
        return client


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
