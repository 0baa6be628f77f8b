"""Starts the servers of a local cluster and keeps its description up to date. Used by `local.LocalCluster`.

Stores start together with a single PD and wait for it; several PDs start first. The cluster is ready when every store
is Up, every region has its replicas, and a write succeeds. If a server ends during the start, the start fails with the
end of its log.
"""

import contextlib
import functools
import shutil
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from pytikv.cluster.certificates import certificate_files, write_certificates
from pytikv.cluster.errors import ClusterError
from pytikv.cluster.faults import Faults
from pytikv.cluster.home import ClusterFile, Home, choosing_ports
from pytikv.cluster.members import Member, Programs, merged, pd_command, pd_settings, store_command, store_settings
from pytikv.cluster.processes import Processes, choose_ports, is_free, reserved_ports
from pytikv.cluster.readiness import (
    can_catch_up,
    has_gap,
    leader_of,
    missing_replicas,
    missing_stores,
    serving_voters,
    store_of,
)
from pytikv.cluster.report import Pages, add_leaders
from pytikv.codec.address import split_address
from pytikv.rt.clock import monotonic
from pytikv.rt.fault_proxy import FaultProxy
from pytikv.rt.locks import OuterMutex
from pytikv.settings.documents import to_toml

_PAUSE_S: Final = 0.05
_REPORT_S: Final = 3.0
_LOG_TAIL: Final = 2000


class Launcher:
    """Runs the servers of a cluster. `home` is its locked directory."""

    def __init__(
        self,
        home: Home,
        description: ClusterFile,
        programs: Programs,
        configs: Sequence[Mapping[str, Any]],
        timeout: float,
    ) -> None:
        """`configs`: the user's options for PD and for the stores."""
        self.home = home
        self.description = description
        self.programs = programs
        self.timeout = timeout
        self.ids: dict[str, int] = {}
        """The ids of the stores by name, as far as PD has told them."""
        self._faults = Faults()
        self._told: dict[str, dict[str, Any]] = {}  # the faults that each store simulates
        self._pd_config, self._store_config = configs
        self._started: dict[str, float] = {}
        # Several threads may read and change the states of the members.
        self._changing = OuterMutex()
        self._tls = certificate_files(description.certificates)
        if self._tls:
            write_certificates(description.certificates)
        self.pages = Pages(description.certificates)
        self.processes = Processes()
        self.proxies = Proxies()

    # --- servers ------------------------------------------------------------------------------------------------------

    def write_configs(self, members: Iterable[Member]) -> None:
        """Write the configuration file of each member. Raises ConfigError."""
        description = self.description
        for member in members:
            if member.is_pd:
                settings = merged(pd_settings(self.programs, len(description.stores), self._tls), self._pd_config)
            else:
                settings = merged(store_settings(self.programs, description.api_version, self._tls), self._store_config)
            (self.home.member(member.name) / "config.toml").write_text(to_toml(settings), "utf-8")

    def spawn(self, member: Member) -> None:
        """Start a server without waiting until it is ready."""
        directory = self.home.member(member.name)
        pds = self.description.pds
        if member.is_pd:
            command = pd_command(self.programs, member, pds, str(directory), is_encrypted=bool(self._tls))
        else:
            command = store_command(self.programs, member, pds, str(directory))
        self.proxies.open(member, self.description.members)
        with self._changing:
            self._started[member.name] = time.time()
            self._told.pop(member.name, None)
            member.pid = self.processes.start(member.name, command, directory / "log.txt")
            self.mark(member, "running")

    def plan_proxy(self, member: Member) -> None:
        """Let a server listen behind a proxy from its next start on. Raises ClusterError."""
        need_psutil()
        with choosing_ports():
            (port,) = choose_ports([None], self.description.ports() | reserved_ports(self.home))
            member.inner = f"127.0.0.1:{port}"
            self.save()

    def mark(self, member: Member, state: str) -> None:
        """Save the state of a server."""
        with self._changing:
            member.state = state
            if state not in ("running", "paused"):
                member.pid = 0
            self.save()

    def forget(self, name: str) -> None:
        """Remove a store from the description and delete its data."""
        self._faults.forget(name)
        self.ids.pop(name, None)
        self.proxies.close(name)
        # The proxies refer to this list.
        self.description.members[:] = [member for member in self.description.members if member.name != name]
        self.save()
        shutil.rmtree(self.home.member(name))

    def save(self) -> None:
        """Write the description, which other processes read. If the disk is full, the cluster keeps running anyway."""
        with self._changing, contextlib.suppress(ClusterError):
            self.description.faults = self._faults.describe() + self.proxies.describe()
            self.home.write(self.description)

    def log_tail(self, member: Member) -> str:
        """Return the end of a server's log."""
        path = self.home.member(member.name) / "log.txt"
        text = path.read_text("utf-8", "replace") if path.exists() else ""
        return text[-_LOG_TAIL:].strip() or "(its log is empty)"

    def notice_exits(self) -> list[Member]:
        """Return the members that have ended by themselves since the last call."""
        gone = []
        with self._changing:
            for member in self.description.members:
                if member.state == "running" and self.processes.exit_code(member.name) is not None:
                    self.processes.kill(member.name)
                    self.mark(member, "exited")
                    gone.append(member)
        return gone

    def stop(self) -> None:
        """Stop all servers, stores first."""
        try:
            self.processes.stop([store.name for store in self.description.stores])
            self.processes.stop([pd.name for pd in self.description.pds])
        finally:
            for member in self.description.members:
                self.proxies.close(member.name)

    def has_lost_port(self) -> bool:
        """Return whether a server has ended by itself and another program has one of its ports now."""
        gone = [member for member in self.description.members if member.state == "exited"]
        return any(not is_free(split_address(one)[1]) for member in gone for one in (member.direct, member.second))

    # --- waiting ------------------------------------------------------------------------------------------------------

    def wait(self, missing: Callable[[], str | None], members: Sequence[Member] = ()) -> None:
        """Wait until `missing` returns None. Raises ClusterError if one of `members` ends, or after `timeout`."""
        deadline = monotonic() + self.timeout
        while (why := _reason(missing)) is not None:
            for member in self.notice_exits():
                if member in members:
                    raise ClusterError(f"{member.name} exited; its log ends: {self.log_tail(member)}")
            if monotonic() > deadline:
                raise ClusterError(f"after {self.timeout:g} s {why}; {self._logs()}")
            time.sleep(_PAUSE_S)

    def _logs(self) -> str:
        """Return where the logs are, or their last lines if they are deleted with the cluster."""
        if not self.description.is_temporary:
            return f"logs are in {self.home.path}"
        ends = (f"{one.name}: {self.log_tail(one).splitlines()[-1]}" for one in self.description.members)
        return f"last lines of the logs: {'; '.join(ends)}"

    def missing(self, members: Sequence[Member]) -> str | None:
        """Return why `members` are not ready yet, or None if they serve and have caught up.

        Raises ClusterError if no PD runs.
        """
        self.need_pd()
        stores = [member for member in members if not member.is_pd]
        why = self._untold(stores)
        if why is not None:
            return why
        try:
            for member in members:
                # Each PD member is asked directly, because another member could otherwise respond for it.
                if member.is_pd:
                    self.pages.pd([member.direct], "members")
            shown = self.pd("stores")
            self._learn_ids(shown)
            why = missing_stores(stores, shown, self._started)
            if why is not None:
                return why
            regions, running, cut = self.regions(), self.running_ids(), self._faults.cut_ids(self.ids)
            why = missing_replicas(regions, self._replicas(shown), running, cut)
            able = [one for one in stores if can_catch_up(self.ids[one.name], regions, running, cut)]
            return why or next((f"{one.name} has not caught up" for one in able if not self._is_ready(one)), None)
        except (ClusterError, OSError) as error:
            return str(error)

    def wait_for_pd_leader(self) -> None:
        """Wait until PD's leader serves. Returns at once for a single PD, because the stores wait for it themselves."""
        pds = self.description.pds
        if len(pds) > 1:
            # Followers name the leader before it serves, and TiKV exits if its first request for a timestamp fails.
            self.wait(self.missing_pd, pds)

    def missing_pd(self) -> str | None:
        """Return why PD's leader does not serve yet, or None."""
        try:
            self.pd("config/replicate")
        except ClusterError as error:
            return str(error)
        return None

    def need_pd(self) -> None:
        """Raise ClusterError if no PD runs, because waiting for stores and regions would then be useless."""
        pds = self.description.pds
        if not any(pd.state == "running" for pd in pds):
            raise ClusterError(f"this command needs a running PD, but {pds[0].name} is {pds[0].state}")

    def _replicas(self, stores: Mapping[str, Any]) -> int:
        wanted: int = self.pd("config/replicate")["max-replicas"]
        return min(wanted, len(stores["stores"]))

    def _is_ready(self, store: Member) -> bool:
        """Return whether a store's replicas have caught up. Older TiKVs cannot tell, which counts as yes."""
        status, _ = self.pages.ask(store.second, "/ready")
        return status in (200, 404)

    # --- PD and faults ------------------------------------------------------------------------------------------------

    def pd(self, path: str, method: str = "GET", body: object = None) -> Any:
        """Return the JSON from an endpoint of PD's API. Raises ClusterError."""
        return self.pages.pd(self.description.pd_addresses, path, method, body)

    def pd_leader(self) -> str:
        """Return the name of PD's leader. Waits during an election. Raises ClusterError."""
        names: list[str] = []

        def missing() -> str | None:
            names.append(self.pd("leader").get("name"))
            return None if any(pd.name == names[-1] for pd in self.description.pds) else "PD has no leader"

        self.wait(missing)
        return names[-1]

    def regions(self) -> Any:
        """Return PD's list of all regions, with the leaders that PD has not learned yet. Raises ClusterError."""
        shown = self.pd("regions")
        add_leaders(shown.get("regions") or (), self.description, self.ids)
        return shown

    def region(self, region_id: int | None) -> Mapping[str, Any]:
        """Return the given region, or by default the first region.

        Waits a few seconds for the report of a split, and up to `timeout` while PD has a gap. Raises ClusterError.
        """
        began = monotonic()
        while True:
            regions = self.regions().get("regions") or ()
            for region in regions:
                if region["id"] == region_id or (region_id is None and not region["start_key"]):
                    return dict(region)
            # A new leader of PD lacks the regions of a recent split until their next report, for up to a minute.
            if monotonic() > began + (self.timeout if has_gap(regions) else _REPORT_S):
                raise ClusterError(
                    "PD knows no first region" if region_id is None else f"there is no region {region_id}"
                )
            time.sleep(_PAUSE_S)

    def store_ids(self) -> dict[str, int]:
        """Return the store ids by name. Raises ClusterError."""
        self._learn_ids(self.pd("stores"))
        return dict(self.ids)

    def _learn_ids(self, shown: Mapping[str, Any]) -> None:
        found = {member.name: store_of(member, shown) for member in self.description.stores}
        self.ids |= {name: store["id"] for name, store in found.items() if store is not None}

    def running_ids(self) -> set[int]:
        """Return the ids of the running stores."""
        return {
            self.ids[one.name] for one in self.description.stores if one.state == "running" and one.name in self.ids
        }

    def leader(self, region: Mapping[str, Any]) -> int | None:
        """Return the store id of a region's leader, or None during an election.

        Raises ClusterError if no leader can be elected.
        """
        running, cut = self.running_ids(), self._faults.cut_ids(self.ids)
        if not serving_voters(region, running, cut):
            raise ClusterError(f"region {region['id']} has no leader, because most of its stores cannot be reached")
        return leader_of(region, running, cut)

    def transfer_leaders(self, region_ids: Sequence[int], store_id: int) -> None:
        """Make a store the leader of regions, and wait for the transfers. Raises ClusterError."""

        def missing() -> str | None:
            reasons = [self._order_transfer(self.region(region_id), store_id) for region_id in region_ids]
            return next(filter(None, reasons), None)

        self.wait(missing)

    def _order_transfer(self, region: Mapping[str, Any], store_id: int) -> str | None:
        """Return None if the store leads the region. Otherwise ask PD for that, and return what is still missing.

        Raises ClusterError if waiting does not help.
        """
        if self.leader(region) == store_id:
            return None
        if store_id not in serving_voters(region, self.running_ids(), self._faults.cut_ids(self.ids)):
            raise ClusterError(
                f"store {store_id} cannot lead region {region['id']}: it is not one of the region's voters, or cannot "
                "reach most of them"
            )
        order = {"name": "transfer-leader", "region_id": region["id"], "to_store_id": store_id}
        try:
            self.pd("operators", "POST", order)
        except ClusterError as error:
            # PD refuses for a while if it has another order, the replica is behind, or its store has just returned.
            return str(error)
        return f"region {region['id']} has another leader"

    @property
    def faults(self) -> Faults:
        """The simulated faults. Call `tell_faults` after a change. Raises ClusterError for real servers."""
        if self.programs.are_real:
            raise ClusterError("real TiKV servers do not support this fault; start the cluster without --binaries")
        return self._faults

    @property
    def has_faults(self) -> bool:
        """Whether faults are simulated."""
        return bool(self._faults or self.proxies.describe())

    def clear_faults(self) -> None:
        """End all faults. Call `tell_faults` or wait for `missing` afterwards."""
        self._faults.clear()
        self.proxies.heal()
        self.save()

    def tell_faults(self) -> None:
        """Send the faults to all running stores. The others get them when they run again. Raises ClusterError."""
        self.save()
        self.wait(lambda: self._untold(self.description.stores))

    def _untold(self, stores: Iterable[Member]) -> str | None:
        """Send the faults to stores that simulate others. Return why this failed, or None."""
        for store in stores:
            wanted = self._faults.of(store.name, self.ids)
            if store.state != "running" or self._told.get(store.name, {}) == wanted:
                continue
            try:
                status, answer = self.pages.ask(store.second, "/fault", "POST", wanted)
            except OSError as error:
                return f"{store.name} does not answer: {error}"
            if status != 200:
                raise ClusterError(f"{store.name} rejected the fault: {answer}")
            self._told[store.name] = wanted
        return None


def _reason(missing: Callable[[], str | None]) -> str | None:
    """Return what is missing, also if a question to PD failed but may succeed later. Raises ClusterError."""
    try:
        return missing()
    except ClusterError as error:
        if not error.retryable:
            raise
        return str(error)


# --- proxies ----------------------------------------------------------------------------------------------------------
# Proxies in front of a cluster's servers, for faults that only clients see.
#
# A server behind a proxy listens on another port, and the proxy takes the address that PD announces. So the other
# servers connect to the proxy too. It finds out which process opened a connection, and spares those of the cluster's
# servers. This needs no help from the servers, and works with TLS.


def need_psutil() -> None:
    """Raise ClusterError if proxies cannot tell the servers' connections from those of clients."""
    try:
        import psutil  # noqa: F401
    except ImportError:
        raise ClusterError("faults between clients and servers need psutil: pip install 'pytikv[cluster]'") from None


class Proxies:
    """The proxies by the names of their servers. They run in threads of the launcher's process."""

    def __init__(self) -> None:
        self._open: dict[str, FaultProxy] = {}
        self._faults: dict[str, str] = {}

    def open(self, member: Member, members: Sequence[Member]) -> None:
        """Start the proxy of a member that has an inner address, unless it runs. Raises ClusterError."""
        if not member.inner or member.name in self._open:
            return
        port = member.ports[0]
        spares = functools.partial(_ports_of_servers, members, member)
        try:
            self._open[member.name] = FaultProxy(*split_address(member.inner), listen_port=port, spares=spares).open()
        except OSError as error:
            raise ClusterError(f"the proxy of {member.name} cannot listen on {member.address}: {error}") from error

    def cut(self, name: str, *, silently: bool) -> None:
        """Cut a server off from its clients."""
        proxy = self._open[name]
        if silently:
            proxy.stall()
        else:
            proxy.refuse()
            proxy.cut()
        self._faults[f"cut {name}"] = f"{name} is cut off from clients"

    def delay(self, name: str, seconds: float) -> None:
        """Delay what a server sends to its clients."""
        self._open[name].delay(seconds, "down")
        self._faults[f"delay {name}"] = f"{name} responds to clients after {seconds:g} s" if seconds else ""

    def describe(self) -> list[str]:
        """Return one sentence for each fault."""
        return sorted(filter(None, self._faults.values()))

    def heal(self) -> None:
        """End all faults."""
        self._faults.clear()
        for proxy in self._open.values():
            proxy.heal()

    def close(self, name: str) -> None:
        """Stop the proxy of a server, if it has one."""
        self._faults = {key: text for key, text in self._faults.items() if key.split()[1] != name}
        proxy = self._open.pop(name, None)
        if proxy is not None:
            proxy.close()


def _ports_of_servers(members: Sequence[Member], target: Member) -> set[int]:
    """Return the ports from which the members are connected to the proxy of `target`."""
    import psutil

    # Asking for a process takes milliseconds, and PD does not connect to stores.
    others = [one for one in members if one.pid and (target.is_pd or not one.is_pd)]
    ports: set[int] = set()
    for member in others:
        # The server may just have ended.
        with contextlib.suppress(psutil.Error):
            found = psutil.Process(member.pid).net_connections("tcp")
            ports |= {one.laddr.port for one in found if one.raddr and one.raddr.port == target.ports[0]}
    return ports
