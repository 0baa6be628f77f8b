"""The servers of a running local cluster, and the faults that they can have."""

import contextlib
import signal
from collections.abc import Iterator
from typing import Final

from pytikv.cluster.errors import ClusterError
from pytikv.cluster.launcher import Launcher, need_psutil
from pytikv.cluster.members import Member

_MAX_LATENCY_S: Final = 60


class LocalServer:
    """A server of a cluster, PD or a store. Its methods raise ClusterError."""

    def __init__(self, launcher: Launcher, member: Member) -> None:
        self._launcher = launcher
        self._member = member

    def __repr__(self) -> str:
        return f"<{self.name} at {self.address}, {self.state}>"

    @property
    def name(self) -> str:
        """`pd` or `store-1`."""
        return self._member.name

    @property
    def address(self) -> str:
        """The address for clients, as `host:port`."""
        return self._member.address

    @property
    def state(self) -> str:
        """`running`, `paused`, `stopped`, `killed`, or `exited` if the process ended by itself."""
        self._launcher.notice_exits()
        return self._member.state

    @property
    def pid(self) -> int:
        """The process id, or 0 while the server does not run."""
        return self._member.pid

    @property
    def log(self) -> str:
        """The path of its log."""
        return str(self._launcher.home.member(self.name) / "log.txt")

    def kill(self) -> None:
        """End the process at once (SIGKILL). Only data that was synced to disk survives."""
        self._launcher.processes.kill(self.name)
        self._launcher.mark(self._member, "killed")

    def stop(self) -> None:
        """Stop the process cleanly (SIGTERM)."""
        self._launcher.processes.stop([self.name])
        self._launcher.mark(self._member, "stopped")

    def pause(self) -> None:
        """Halt the process (SIGSTOP). Its connections stay open, but it does not respond."""
        self._signal(signal.SIGSTOP, "paused")

    def resume(self) -> None:
        """Resume a paused process."""
        self._signal(signal.SIGCONT, "running")
        # Faults may have been added during the pause.
        self._launcher.tell_faults()

    def _signal(self, number: signal.Signals, state: str) -> None:
        if self.state not in ("running", "paused"):
            raise ClusterError(f"{self.name} is not running: it is {self._member.state}")
        self._launcher.processes.signal(self.name, number)
        self._launcher.mark(self._member, state)

    def restart(self, *, wait: bool = True) -> None:
        """Start the process again, after a clean stop if it runs. With `wait`, return when the server has caught up.

        A store that cannot catch up, because most of the other replicas are down or disconnected, only has to reach the
        state Up in PD.
        """
        launcher, member = self._launcher, self._member
        if wait and not member.is_pd:
            launcher.need_pd()
        if self.state in ("running", "paused"):
            self.stop()
        launcher.spawn(member)
        if wait:
            launcher.wait(lambda: launcher.missing([member]), [member])

    def cut_off(self, *, silently: bool = False) -> None:
        """Cut the server off from clients until `heal`. The other servers still reach it.

        Its connections are reset, also new ones. With `silently` they stay open, but no data passes.

        This needs a proxy in front of the server. Unless the cluster has `proxies`, the first call restarts the server
        behind one, and then makes it the leader of its regions again.
        """
        self._need_proxy()
        self._launcher.proxies.cut(self.name, silently=silently)
        self._launcher.save()

    def delay(self, latency: float) -> None:
        """Delay the server's responses to clients by `latency` seconds, at most 60; 0 ends the delay.

        This needs a proxy, like `cut_off`.
        """
        _check_latency(latency)
        self._need_proxy()
        self._launcher.proxies.delay(self.name, latency)
        self._launcher.save()

    def _need_proxy(self) -> None:
        if self._member.inner:
            return
        need_psutil()
        if self.state != "running":
            raise ClusterError(f"{self.name} is {self.state}")
        with self._keeping_leaderships():
            self.stop()
            self._launcher.plan_proxy(self._member)
            self.restart()

    @contextlib.contextmanager
    def _keeping_leaderships(self) -> Iterator[None]:
        launcher = self._launcher
        has_led = launcher.pd_leader() == self.name
        yield
        if has_led and launcher.pd_leader() != self.name:
            launcher.pd(f"leader/transfer/{self.name}", "POST")
            launcher.wait(lambda: None if launcher.pd_leader() == self.name else "PD has another leader")


def _check_latency(latency: float) -> None:
    if not 0 <= latency <= _MAX_LATENCY_S:
        raise ClusterError(f"latency must be from 0 to {_MAX_LATENCY_S} seconds, not {latency}")


class LocalStore(LocalServer):
    """A store. A real TiKV raises ClusterError for the faults that only pytikv's own stores can simulate."""

    @property
    def id(self) -> int:
        """The store's id in PD."""
        ids = self._launcher.ids
        found = ids.get(self.name) or self._launcher.store_ids().get(self.name)
        if found is None:
            raise ClusterError(f"PD does not know {self.name}")
        return found

    @property
    def status_address(self) -> str:
        """The address of its status endpoints, as `host:port`."""
        return self._member.second

    def _led_regions(self) -> set[int]:
        regions = self._launcher.regions().get("regions") or ()
        return {region["id"] for region in regions if region.get("leader", {}).get("store_id") == self.id}

    @contextlib.contextmanager
    def _keeping_leaderships(self) -> Iterator[None]:
        self._launcher.need_pd()
        led = self._led_regions()
        yield
        self._launcher.transfer_leaders(sorted(led - self._led_regions()), self.id)

    def slow(self, latency: float) -> None:
        """Delay every message to other stores by `latency` seconds, at most 60; 0 ends the delay.

        Only for pytikv's own stores.
        """
        _check_latency(latency)
        self._launcher.faults.latency_s[self.name] = latency
        self._launcher.tell_faults()

    def isolate(self) -> None:
        """Disconnect the store from all other stores, but not from clients and PD. Only for pytikv's own stores."""
        others = [one.name for one in self._launcher.description.stores if one.name != self.name]
        self._launcher.faults.separate([self.name], others)
        self._launcher.tell_faults()

    def fill_disk(self, full: bool = True) -> None:
        """Make the store's writes fail as on a full disk. False ends the fault. Only for pytikv's own stores."""
        if full:
            self._launcher.faults.full.add(self.name)
        else:
            self._launcher.faults.full.discard(self.name)
        self._launcher.tell_faults()
