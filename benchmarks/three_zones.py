"""What a slow store and a cut link cost on real TiKV, for pytikv and for client-go, each with forwarding on.

    python benchmarks/three_zones.py ~/.tiup

Three stores and three PDs run behind the proxies of a local cluster, which cause the faults. Each store leads one
region. Both clients run at the same time, so they see the same faults and the same load. For each region, a client has
three threads that make one call after the other with random pauses: a read with `prefer_leader` 25 times a second, a
read at the leader 10 times, and a transaction with one put 5 times. Every call takes a new timestamp.

The times are those of the region whose leader has the fault; failures count for all regions. The median and the 99th
percentile are those of the calls that begin when the fault has lasted for `settled_s`. The median of the other regions
in the same seconds shows how fast the machine was then.
"""

import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import harness

import pytikv
from pytikv.cluster import LocalCluster

_KEYS = ("a", "b", "c")
_KINDS = ("prefer_leader", "read", "write")
_REST_S = 5.0


class Fault(NamedTuple):
    """`begin` starts the fault. The first store leads the region of the first key."""

    name: str
    begin: Callable[[LocalCluster], None]
    seconds: float
    settled_s: float


FAULTS = (
    Fault("none", lambda cluster: None, 14, 0),
    Fault("store after 200 ms", lambda cluster: cluster.stores[0].delay(0.2), 19, 5),
    Fault("store refuses", lambda cluster: cluster.stores[0].cut_off(), 9, 4),
    Fault("store silent", lambda cluster: cluster.stores[0].cut_off(silently=True), 21, 16),
    Fault("PD's leader refuses", lambda cluster: cluster.pd_leader().cut_off(), 9, 4),
    Fault("PD's leader silent", lambda cluster: cluster.pd_leader().cut_off(silently=True), 24, 19),
)


class Call(NamedTuple):
    """One call of a worker. `began` is Unix time."""

    kind: str
    key: str
    began: float
    seconds: float
    is_ok: bool


def prepare(cluster: LocalCluster) -> None:
    """Write the keys, each in a region of another store, and stop PD from moving leaders."""
    launcher = cluster.launcher
    launcher.pd("config", "POST", {"leader-schedule-limit": 0, "hot-region-schedule-limit": 0})
    launcher.pd("config", "POST", {"merge-schedule-limit": 0})
    cluster.split([key.encode() for key in _KEYS])
    with pytikv.TransactionClient.connect(cluster.url) as db, db.begin() as txn:
        for key in _KEYS:
            txn.put(key.encode(), key.encode())
    for key, store in zip(_KEYS, cluster.stores, strict=True):
        cluster.transfer_leader(_region_at(cluster, key), store)


def _region_at(cluster: LocalCluster, key: str) -> int:
    launcher, prefix = cluster.launcher, key.encode().hex().upper()

    def found() -> list[int]:
        return [one["id"] for one in launcher.regions()["regions"] if one["start_key"].startswith(prefix)]

    launcher.wait(lambda: None if found() else f"PD knows no region at {key}")
    return found()[0]


@contextlib.contextmanager
def worker(command: Sequence[str], calls: list[Call]) -> Iterator[None]:
    """Run a worker, and add its calls to `calls` at the end."""
    with tempfile.TemporaryFile("w+") as output:
        with subprocess.Popen([*command, *_KEYS], stdin=subprocess.PIPE, stdout=output) as process:
            try:
                yield
                process.communicate(timeout=60)
            finally:
                process.kill()
        output.seek(0)
        for kind, key, began, seconds, is_ok in map(str.split, output):
            calls.append(Call(kind, key, float(began), float(seconds), is_ok == "true"))


def cause(cluster: LocalCluster, fault: Fault) -> float:
    """Let the clients settle, then run through a fault. Return when it began."""
    time.sleep(_REST_S)
    began = time.time()
    fault.begin(cluster)
    time.sleep(fault.seconds)
    cluster.heal()
    return began


def row(fault: Fault, began: float, calls: Sequence[Call], kind: str) -> str:
    """Return the cells for one client and one kind of call."""
    end = began + fault.seconds
    during = [call for call in calls if call.kind == kind and call.began + call.seconds > began and call.began < end]
    affected = [call for call in during if call.key == _KEYS[0]]
    late = [call for call in during if call.began >= began + fault.settled_s and call.is_ok]
    settled = [call.seconds * 1000 for call in late if call.key == _KEYS[0]]
    others = [call.seconds * 1000 for call in late if call.key != _KEYS[0]]
    median = p99 = "-"
    if len(settled) > 1:
        median = f"{statistics.median(settled):.1f}"
        p99 = f"{statistics.quantiles(settled, n=100, method='inclusive')[98]:.1f}"
    longest = max((call.seconds for call in affected), default=0.0)
    failed = sum(not call.is_ok for call in during)
    elsewhere = f"{statistics.median(others):.1f}" if others else "-"
    return f"{len(settled)} | {median} | {p99} | {elsewhere} | {longest:.2f} | {failed} of {len(during)}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", help="the folder with pd-server and tikv-server")
    parser.add_argument("--only", default="", help="only the faults whose name contains this, and the healthy cluster")
    parser.add_argument("--options", default="", help="further options of pytikv, such as rpc_timeout=1&pd_timeout=1")
    given = parser.parse_args()
    faults = [FAULTS[0], *(fault for fault in FAULTS[1:] if given.only in fault.name)]
    go = harness.go_binary("zones", harness.BENCHMARKS / "zones_go", Path("."))
    calls: dict[str, list[Call]] = {"pytikv": [], "client-go": []}
    with LocalCluster(3, binaries=given.binaries, pds=3, proxies=True) as cluster:
        prepare(cluster)
        ours = [sys.executable, str(harness.BENCHMARKS / "workers" / "zones.py"), f"{cluster.url}?{given.options}"]
        theirs = [str(go), ",".join(pd.address for pd in cluster.pds)]
        with worker(ours, calls["pytikv"]), worker(theirs, calls["client-go"]):
            starts = [cause(cluster, fault) for fault in faults]
    print("| fault | call | client | calls | median, ms | p99, ms | other regions, ms | longest, s | failed |")
    print("|---|---|---|---|---|---|---|---|---|")
    for fault, began in zip(faults, starts, strict=True):
        for kind in _KINDS:
            for client, made in calls.items():
                print(f"| {fault.name} | {kind} | {client} | {row(fault, began, made, kind)} |")


if __name__ == "__main__":
    main()
