"""Local clusters in Python: PD and stores as processes, which can be killed, paused, slowed down and disconnected.

with LocalCluster(stores=3) as cluster:
    with pytikv.RawClient.connect(cluster.url) as client:
        client.put(b"a", b"1")
        cluster.stores[0].kill()
        client.put(b"a", b"2")
        cluster.stores[0].restart()
"""

from __future__ import annotations

import contextlib
import importlib
import os
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import pytikv
from pytikv.cluster.binaries import find_binaries
from pytikv.cluster.errors import ClusterError
from pytikv.cluster.home import ClusterFile, Home, choosing_ports
from pytikv.cluster.launcher import Launcher
from pytikv.cluster.members import Member, Programs, find_name
from pytikv.cluster.processes import place, reserved_ports
from pytikv.cluster.servers import LocalServer, LocalStore
from pytikv.rt.own_command import own_command
from pytikv.settings.disk_support import require_disk_support
from pytikv.settings.documents import to_toml

if TYPE_CHECKING:
    from pytikv import RawClient


_PD_PORT: Final = 2379
_STORE_PORT: Final = 20160
_STATUS_PORT: Final = 20180
_TRIES: Final = 3
_CHECK_KEY: Final = b"pytikv cluster check"


class LocalCluster:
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
        for option, count in (("stores", stores), ("pds", pds)):
            if count is not None and count < 1:
                raise ClusterError(f"{option} must be 1 or more, not {count}")
        self._stores, self._pds = stores, pds
        self._api_version = None if api_version is None else str(api_version)
        self._tls = tls
        self._binaries = binaries
        self._name = name
        self._port_offset = port_offset
        self._configs = pd_config, store_config
        self._timeout = timeout
        self._has_proxies = proxies
        self._launcher: Launcher | None = None
        self.notes: list[str] = []
        """Notes about the start for the user, such as ports that were in use."""

    def __enter__(self) -> LocalCluster:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # --- start and end ------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start all servers and wait until every store is Up and a write works. Raises ClusterError, ConfigError."""
        if self._launcher is not None:
            raise ClusterError("the cluster was already started")
        home = Home.claim(self._name)
        try:
            description = self._describe(home)
            known = tomllib.loads(description.pd_config), tomllib.loads(description.store_config)
            configs = [old if new is None else new for old, new in zip(known, self._configs, strict=True)]
            launcher = Launcher(home, description, self._programs(description), configs, self._timeout)
        except BaseException:
            home.release()
            raise
        self._launcher, self.notes = launcher, []
        try:
            self._launch(launcher)
            description.pd_config, description.store_config = map(to_toml, configs)  # they are valid
            launcher.save()
        except BaseException:
            self.close()
            raise

    def _launch(self, launcher: Launcher) -> None:
        """Start all servers. If another program takes a port before its server does, start them with other ports."""
        for tries_left in reversed(range(_TRIES)):
            try:
                self._launch_once(launcher)
                return
            except ClusterError:
                if not tries_left or not launcher.has_lost_port():
                    raise
                launcher.stop()

    def _launch_once(self, launcher: Launcher) -> None:
        description = launcher.description
        with choosing_ports():
            self.notes += place(description.members, reserved_ports(launcher.home))
            launcher.home.write(description)
        launcher.write_configs(description.members)
        for member in description.pds:
            self._spawn_new(member)
        launcher.wait_for_pd_leader()
        for member in description.stores:
            self._spawn_new(member)
        # The write below needs this module, so it is loaded while the servers start.
        importlib.import_module("pytikv.client.raw.blocking")
        launcher.wait(lambda: launcher.missing(description.members) or self._refused_write(), description.members)

    def _spawn_new(self, member: Member) -> None:
        if self._has_proxies:
            self.launcher.plan_proxy(member)
        self.launcher.spawn(member)

    def _describe(self, home: Home) -> ClusterFile:
        """Return the description that a named cluster has, or a new description.

        Raises ClusterError for contradictions.
        """
        known = home.read()
        if known is None:
            return self._new(home)
        known.launcher, known.control = os.getpid(), ""
        for member in known.members:
            member.inner = ""
        given = {"stores": (self._stores, len(known.stores)), "pds": (self._pds, len(known.pds))}
        given["tls"] = self._tls, bool(known.certificates)
        given["api_version"] = self._api_version, known.api_version  # type: ignore[assignment]  # the values differ in type
        for option, (wanted, has) in given.items():
            if wanted not in (None, has):
                raise ClusterError(f"cluster {known.name} has {option} {has}, not {wanted}; choose another name")
        return known

    def _new(self, home: Home) -> ClusterFile:
        pds, stores, address = self._pds or 1, self._stores or 3, self._address
        members = [
            Member("pd" if pds == 1 else f"pd-{n + 1}", address(_PD_PORT, 2 * n), address(_PD_PORT + 1, 2 * n))
            for n in range(pds)
        ]
        members += [Member(f"store-{n + 1}", address(_STORE_PORT, n), address(_STATUS_PORT, n)) for n in range(stores)]
        certificates = str(home.path / "tls") if self._tls else ""
        return ClusterFile(
            home.path.name,
            self._name is None,
            self._api_version or "1",
            certificates,
            launcher=os.getpid(),
            members=members,
        )

    def _address(self, first: int, number: int) -> str:
        """Return the preferred address of server `number` (from 0). Port 0 means any port."""
        return f"127.0.0.1:{0 if self._port_offset is None else first + number + self._port_offset}"

    def _programs(self, description: ClusterFile) -> Programs:
        """Return the programs to start. A named cluster keeps the kind of servers that created its data."""
        if self._binaries:
            description.binaries = "" if self._binaries is True else os.path.abspath(os.path.expanduser(self._binaries))
            description.is_real = True
        if description.is_real:
            return find_binaries(description.binaries or None)
        if len(description.pds) > 1:
            raise ClusterError("pytikv's PD has a single member; several PDs need the real servers (binaries)")
        require_disk_support("a local cluster of pytikv's own servers")
        own = own_command("pytikv.server")
        return Programs((*own, "pd-server"), (*own, "tikv-server"))

    def _refused_write(self) -> str | None:
        """Try a write that changes nothing. Return the reason if the write failed, else None."""
        try:
            with self.client(timeout=3.0) as client:
                client.delete(_CHECK_KEY)
        except pytikv.TikvError as error:
            return f"a write failed: {error}"
        return None

    def close(self) -> None:
        """Stop all servers, stores first, and delete the data of a cluster without a name. Idempotent."""
        launcher, self._launcher = self._launcher, None
        if launcher is None:
            return
        description = launcher.description
        try:
            launcher.stop()
        finally:
            launcher.processes.close()
            for member in description.members:
                member.state, member.pid, member.inner = "stopped", 0, ""
            try:
                if description.is_temporary:
                    launcher.home.delete()
                else:
                    launcher.save()
            finally:
                launcher.home.release()

    # --- what it is ---------------------------------------------------------------------------------------------------

    @property
    def launcher(self) -> Launcher:
        """The launcher of the servers. Raises ClusterError before `start` and after `close`."""
        if self._launcher is None:
            raise ClusterError("the cluster is not running")
        return self._launcher

    @property
    def name(self) -> str:
        """The name for `pytikv cluster`."""
        return self.launcher.description.name

    @property
    def url(self) -> str:
        """The URL for clients."""
        return self.launcher.description.url

    @property
    def stores(self) -> list[LocalStore]:
        """All stores, including those that are down."""
        launcher = self.launcher
        return [LocalStore(launcher, member) for member in launcher.description.stores]

    @property
    def pd(self) -> LocalServer:
        """The first PD."""
        return self.pds[0]

    def pd_leader(self) -> LocalServer:
        """Return the PD that leads. During an election, wait for the new leader."""
        launcher = self.launcher
        launcher.need_pd()
        return self.server(launcher.pd_leader())

    @property
    def pds(self) -> list[LocalServer]:
        """All PDs."""
        launcher = self.launcher
        return [LocalServer(launcher, member) for member in launcher.description.pds]

    def server(self, name: str) -> LocalServer:
        """Return a server by its name, or a store by its id. Raises ClusterError.

        `id:4` is the store with id 4 in PD. `4` is `store-4`, or if there is none, the store with id 4.
        """
        servers = {server.name: server for server in (*self.pds, *self.stores)}
        return servers[find_name(name, list(servers), lambda: self.launcher.ids)]

    def client(self, **options: Any) -> RawClient:
        """Connect a raw client."""
        return pytikv.RawClient.connect(self.url, **options)

    def leader(self, region_id: int | None = None) -> LocalStore:
        """Return the leader of a region, or of the first region. During an election, wait for the new leader.

        Raises ClusterError if most of the region's stores are down.
        """
        launcher, found = self.launcher, list[int]()
        launcher.need_pd()

        def missing() -> str | None:
            region = launcher.region(region_id)
            leader = launcher.leader(region)
            if leader is None:
                return f"region {region['id']} has no leader"
            found.append(leader)
            return None

        launcher.wait(missing)
        return next(store for store in self.stores if launcher.ids.get(store.name) == found[0])

    # --- faults -------------------------------------------------------------------------------------------------------

    def partition(self, one: Iterable[LocalStore], other: Iterable[LocalStore]) -> None:
        """Block messages between two groups of stores until `heal`. Only for pytikv's own stores."""
        launcher = self.launcher
        sides = {store.name for store in one}, {store.name for store in other}
        if both := sides[0] & sides[1]:
            raise ClusterError(f"{min(both)} cannot be on both sides of a partition")
        launcher.faults.separate(*sides)
        launcher.tell_faults()

    def heal(self) -> None:
        """End all faults: reconnect stores and clients, and restart servers that are paused or down."""
        launcher = self.launcher
        if self._is_whole(launcher):
            return
        launcher.clear_faults()
        for server in (*self.pds, *self.stores):
            if server.state == "paused":
                server.resume()
        _restart_stopped(self.pds)
        launcher.wait_for_pd_leader()
        _restart_stopped(self.stores)
        members = launcher.description.members
        launcher.wait(lambda: launcher.missing(members), members)

    def _is_whole(self, launcher: Launcher) -> bool:
        """Return whether no fault is active and all servers run."""
        runs = all(server.state == "running" for server in (*self.pds, *self.stores))
        return runs and not launcher.has_faults and launcher.missing(launcher.description.members) is None

    # --- changes ------------------------------------------------------------------------------------------------------

    def add_store(self) -> LocalStore:
        """Add a store and return it once it is Up.

        If the store does not start, raises ClusterError and changes nothing.
        """
        launcher = self.launcher
        launcher.need_pd()
        members = launcher.description.members
        number = 1 + max(int(store.name.rpartition("-")[2]) for store in launcher.description.stores)
        address, second = self._address(_STORE_PORT, number - 1), self._address(_STATUS_PORT, number - 1)
        member = Member(f"store-{number}", address, second)
        with choosing_ports():
            place([member], launcher.description.ports() | reserved_ports(launcher.home))
            members.append(member)
            launcher.save()
        try:
            launcher.write_configs([member])
            self._spawn_new(member)
            launcher.wait(lambda: launcher.missing([member]), [member])
        except BaseException:
            # A member that has an id has joined, and PD may have given it replicas.
            if member.name not in launcher.ids:
                launcher.processes.kill(member.name)
                launcher.forget(member.name)
            raise
        return LocalStore(launcher, member)

    def remove_store(self, store: LocalStore) -> None:
        """Move all replicas off a store, then stop it and delete its data.

        Raises ClusterError, without any change, if too few stores would be left for the replicas, or if the replicas
        cannot be moved within the time limit of a start.
        """
        launcher = self.launcher
        wanted = launcher.pd("config/replicate")["max-replicas"]
        left = [one for one in self.stores if one.name != store.name and one.state == "running"]
        if len(left) < wanted:
            raise ClusterError(
                f"{store.name} cannot be removed: only {len(left)} stores would remain for {wanted} replicas"
            )
        store_id = store.id
        launcher.pd(f"store/{store_id}", "DELETE")
        try:
            launcher.wait(lambda: f"{store.name} still holds replicas" if store_id in _ids(launcher) else None)
        except BaseException:
            with contextlib.suppress(ClusterError):
                launcher.pd(f"store/{store_id}/state?state=Up", "POST")
            raise
        launcher.processes.stop([store.name])
        launcher.forget(store.name)

    def transfer_leader(self, region_id: int, store: LocalStore) -> None:
        """Make `store` the leader of a region, and wait for the transfer. Does nothing if the store already leads."""
        launcher, store_id = self.launcher, store.id
        if store.state != "running":
            raise ClusterError(f"{store.name} is {store.state}")
        if self.leader(region_id).name == store.name:
            return
        launcher.transfer_leaders([region_id], store_id)

    def split(self, keys: Sequence[bytes]) -> list[int]:
        """Split regions at these transactional keys. Return the ids of the new regions."""
        with pytikv.TransactionClient.connect(self.url) as client:
            return client.split(keys)

    def watch(self) -> list[str]:
        """Return a message for each server that has exited unexpectedly since the last call."""
        launcher = self.launcher
        return [f"{one.name} exited; its log ends: {launcher.log_tail(one)}" for one in launcher.notice_exits()]


def _ids(launcher: Launcher) -> set[int]:
    return {entry["store"]["id"] for entry in launcher.pd("stores")["stores"]}


def _restart_stopped(servers: Iterable[LocalServer]) -> None:
    for server in servers:
        if server.state != "running":
            server.restart(wait=False)
