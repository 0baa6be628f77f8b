# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   AsyncLocalServer from cluster/servers.py:LocalServer
#   AsyncLocalStore from cluster/servers.py:LocalStore
#   AsyncLocalCluster from cluster/local.py:LocalCluster
"""Local clusters for asyncio. They call `local` in threads, because starting a server takes seconds.

A cancelled call stops waiting, but its operation continues. After a cancelled start, the servers are stopped first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import pytikv
from pytikv.cluster.launcher import Launcher
from pytikv.cluster.local import LocalCluster
from pytikv.cluster.servers import LocalServer, LocalStore

if TYPE_CHECKING:
    from pytikv import AsyncRawClient
    from pytikv.client.connecting import Connecting


class AsyncLocalServer:
    """The asyncio twin of `LocalServer`, which is in `server`."""

    def __init__(self, server: LocalServer) -> None:
        self.server = server

    def __repr__(self) -> str:
        return repr(self.server)

    @property
    def name(self) -> str:
        """`pd` or `store-1`."""
        return self.server.name

    @property
    def address(self) -> str:
        """The address for clients, as `host:port`."""
        return self.server.address

    @property
    def state(self) -> str:
        """`running`, `paused`, `stopped`, `killed`, or `exited` if the process ended by itself."""
        return self.server.state

    @property
    def pid(self) -> int:
        """The process id, or 0 while the server does not run."""
        return self.server.pid

    @property
    def log(self) -> str:
        """The path of its log."""
        return self.server.log

    async def kill(self) -> None:
        """End the process at once (SIGKILL). Only data that was synced to disk survives."""
        await asyncio.to_thread(self.server.kill)

    async def stop(self) -> None:
        """Stop the process cleanly (SIGTERM)."""
        await asyncio.to_thread(self.server.stop)

    async def pause(self) -> None:
        """Halt the process (SIGSTOP). Its connections stay open, but it does not respond."""
        await asyncio.to_thread(self.server.pause)

    async def resume(self) -> None:
        """Resume a paused process."""
        await asyncio.to_thread(self.server.resume)

    async def restart(self, *, wait: bool = True) -> None:
        """Start the process again, after a clean stop if it runs. With `wait`, return when the server has caught up.

        A store that cannot catch up, because most of the other replicas are down or disconnected, only has to reach the
        state Up in PD.
        """
        await asyncio.to_thread(self.server.restart, wait=wait)

    async def cut_off(self, *, silently: bool = False) -> None:
        """Cut the server off from clients until `heal`. The other servers still reach it.

        Its connections are reset, also new ones. With `silently` they stay open, but no data passes.

        This needs a proxy in front of the server. Unless the cluster has `proxies`, the first call restarts the server
        behind one, and then makes it the leader of its regions again.
        """
        await asyncio.to_thread(self.server.cut_off, silently=silently)

    async def delay(self, latency: float) -> None:
        """Delay the server's responses to clients by `latency` seconds, at most 60; 0 ends the delay.

        This needs a proxy, like `cut_off`.
        """
        await asyncio.to_thread(self.server.delay, latency)


class AsyncLocalStore(AsyncLocalServer):
    """The asyncio twin of `LocalStore`."""

    server: LocalStore

    @property
    def id(self) -> int:
        """The store's id in PD."""
        return self.server.id

    @property
    def status_address(self) -> str:
        """The address of its status endpoints, as `host:port`."""
        return self.server.status_address

    async def slow(self, latency: float) -> None:
        """Delay every message to other stores by `latency` seconds, at most 60; 0 ends the delay.

        Only for pytikv's own stores.
        """
        await asyncio.to_thread(self.server.slow, latency)

    async def isolate(self) -> None:
        """Disconnect the store from all other stores, but not from clients and PD. Only for pytikv's own stores."""
        await asyncio.to_thread(self.server.isolate)

    async def fill_disk(self, full: bool = True) -> None:
        """Make the store's writes fail as on a full disk. False ends the fault. Only for pytikv's own stores."""
        await asyncio.to_thread(self.server.fill_disk, full)


class AsyncLocalCluster:
    """A context manager that runs PD and stores on this machine. All servers end with the calling process.

    Args:
        stores: Number of stores. None: 3, or as many as a named cluster has.
        api_version: 1, "1ttl" or 2. None: 1, or that of a named cluster.
        binaries: Directory with the real pd-server and tikv-server. True: search PATH and ~/.tiup.
        name: Keep the data and the ports under this name. None: delete the data at the end.
        port_offset: Use the default ports (2379, 20160 and following) plus this number, if they are free. None: any
            free ports.
        pds: Number of PDs. More than one needs the real servers.
        tls: Encrypt all connections. `url` then names the certificates.
        pd_config: Options of PD's configuration file, as nested dicts. None: those that a named cluster had last.
        store_config: Options of the stores' configuration file, as nested dicts. None: as for `pd_config`.
        timeout: Seconds that each start may take.
        proxies: Start all servers behind proxies, so that `cut_off` and `delay` need not restart them.
    """

    def __init__(
        self,
        stores: int | None = None,
        api_version: int | str | None = None,
        binaries: str | bool | None = None,
        *,
        name: str | None = None,
        port_offset: int | None = None,
        pds: int | None = None,
        tls: bool | None = None,
        pd_config: Mapping[str, Any] | None = None,
        store_config: Mapping[str, Any] | None = None,
        timeout: float = 60.0,
        proxies: bool = False,
    ) -> None:
        self.cluster = LocalCluster(
            stores,
            api_version,
            binaries,
            name=name,
            port_offset=port_offset,
            pds=pds,
            tls=tls,
            pd_config=pd_config,
            store_config=store_config,
            timeout=timeout,
            proxies=proxies,
        )

    async def __aenter__(self) -> AsyncLocalCluster:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    # By hand: only the asyncio class has this method.
    @classmethod
    def of(cls, cluster: LocalCluster) -> AsyncLocalCluster:
        """Return the asyncio twin of a running cluster."""
        self = cls()
        self.cluster = cluster
        return self

    # By hand: the blocking class has an attribute.
    @property
    def notes(self) -> list[str]:
        """Notes about the start for the user, such as ports that were in use."""
        return self.cluster.notes

    async def start(self) -> None:
        """Start all servers and wait until every store is Up and a write works. Raises ClusterError, ConfigError."""
        # By hand: nobody would close the cluster after a cancelled start, so the servers are stopped here.
        starting = asyncio.get_running_loop().run_in_executor(None, self.cluster.start)
        try:
            await asyncio.shield(starting)
        except asyncio.CancelledError:
            await asyncio.wait([starting])
            if starting.exception() is None:
                await self.close()
            raise

    async def close(self) -> None:
        """Stop all servers, stores first, and delete the data of a cluster without a name. Idempotent."""
        await asyncio.to_thread(self.cluster.close)

    @property
    def launcher(self) -> Launcher:
        """The launcher of the servers. Raises ClusterError before `start` and after `close`."""
        return self.cluster.launcher

    @property
    def name(self) -> str:
        """The name for `pytikv cluster`."""
        return self.cluster.name

    @property
    def url(self) -> str:
        """The URL for clients."""
        return self.cluster.url

    @property
    def stores(self) -> list[AsyncLocalStore]:
        """All stores, including those that are down."""
        return [AsyncLocalStore(store) for store in self.cluster.stores]

    @property
    def pd(self) -> AsyncLocalServer:
        """The first PD."""
        return AsyncLocalServer(self.cluster.pd)

    async def pd_leader(self) -> AsyncLocalServer:
        """Return the PD that leads. During an election, wait for the new leader."""
        return AsyncLocalServer(await asyncio.to_thread(self.cluster.pd_leader))

    @property
    def pds(self) -> list[AsyncLocalServer]:
        """All PDs."""
        return [AsyncLocalServer(server) for server in self.cluster.pds]

    # By hand: like `stores`, this never waits.
    def server(self, name: str) -> AsyncLocalServer:
        """Return a server by its name, or a store by its id. Raises ClusterError.

        `id:4` is the store with id 4 in PD. `4` is `store-4`, or if there is none, the store with id 4.
        """
        server = self.cluster.server(name)
        return AsyncLocalStore(server) if isinstance(server, LocalStore) else AsyncLocalServer(server)

    # By hand: the client is an asyncio client.
    def client(self, **options: Any) -> Connecting[AsyncRawClient]:
        """Connect a raw client. Await the result, or use it in `async with`."""
        return pytikv.AsyncRawClient.connect(self.url, **options)

    async def leader(self, region_id: int | None = None) -> AsyncLocalStore:
        """Return the leader of a region, or of the first region. During an election, wait for the new leader.

        Raises ClusterError if most of the region's stores are down.
        """
        return AsyncLocalStore(await asyncio.to_thread(self.cluster.leader, region_id))

    async def partition(self, one: Iterable[AsyncLocalStore], other: Iterable[AsyncLocalStore]) -> None:
        """Block messages between two groups of stores until `heal`. Only for pytikv's own stores."""
        await asyncio.to_thread(
            self.cluster.partition, [store.server for store in one], [store.server for store in other]
        )

    async def heal(self) -> None:
        """End all faults: reconnect stores and clients, and restart servers that are paused or down."""
        await asyncio.to_thread(self.cluster.heal)

    async def add_store(self) -> AsyncLocalStore:
        """Add a store and return it once it is Up.

        If the store does not start, raises ClusterError and changes nothing.
        """
        return AsyncLocalStore(await asyncio.to_thread(self.cluster.add_store))

    async def remove_store(self, store: AsyncLocalStore) -> None:
        """Move all replicas off a store, then stop it and delete its data.

        Raises ClusterError, without any change, if too few stores would be left for the replicas, or if the replicas
        cannot be moved within the time limit of a start.
        """
        await asyncio.to_thread(self.cluster.remove_store, store.server)

    async def transfer_leader(self, region_id: int, store: AsyncLocalStore) -> None:
        """Make `store` the leader of a region, and wait for the transfer. Does nothing if the store already leads."""
        await asyncio.to_thread(self.cluster.transfer_leader, region_id, store.server)

    async def split(self, keys: Sequence[bytes]) -> list[int]:
        """Split regions at these transactional keys. Return the ids of the new regions."""
        return await asyncio.to_thread(self.cluster.split, keys)

    async def watch(self) -> list[str]:
        """Return a message for each server that has exited unexpectedly since the last call."""
        return await asyncio.to_thread(self.cluster.watch)
