"""What a store that is itself slow costs each kind of call on real TiKV.

    python benchmarks/slow_store.py ~/.tiup

The key's leader is starved of CPU: its process is paused for 0.8 s of each second, which is too short for an election.
Each kind of call has its own client, whose threads pause at random, so that calls begin at any moment of that second.
The first seconds of each phase, in which a client notices the change, are left out.
"""

import argparse
import random
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytikv
from pytikv.cluster import LocalCluster, LocalStore

_KEY = b"a"  # in the first region
_PAUSED_S = 0.8
_SETTLED_S = 10.0
_PHASE_S = 40.0
_THREADS = 2

Call = Callable[[pytikv.TransactionClient], object]
CALLS: dict[str, Call] = {
    "read": lambda db: db.snapshot().get(_KEY),
    "read with prefer_leader": lambda db: db.snapshot(replica_read="prefer_leader").get(_KEY),
    "read at a follower": lambda db: db.snapshot(replica_read="follower").get(_KEY),
    "stale read": lambda db: db.snapshot(db.safe_timestamp(), stale_read=True).get(_KEY),
    "write": lambda db: db.run(lambda txn: txn.put(_KEY + random.randbytes(8), b"")),
}


def repeat(call: Callable[[], object], began: float) -> list[float]:
    """Return the milliseconds of the calls in the settled part of a phase."""
    times: list[float] = []
    while (now := time.monotonic()) < began + _PHASE_S:
        call()
        if now >= began + _SETTLED_S:
            times.append((time.monotonic() - now) * 1000)
        time.sleep(random.random())
    return times


def starve(store: LocalStore, until: float) -> None:
    while time.monotonic() < until:
        store.pause()
        time.sleep(_PAUSED_S)
        store.resume()
        time.sleep(1 - _PAUSED_S)


def phase(name: str, clients: dict[str, pytikv.TransactionClient], starved: LocalStore | None) -> None:
    began = time.monotonic()
    with ThreadPoolExecutor(len(CALLS) * _THREADS) as pool:
        lanes = {
            kind: [pool.submit(repeat, partial(call, clients[kind]), began) for _ in range(_THREADS)]
            for kind, call in CALLS.items()
        }
        if starved is not None:
            starve(starved, began + _PHASE_S)
    for kind, threads in lanes.items():
        times = [took for thread in threads for took in thread.result()]
        p90 = statistics.quantiles(times, n=10, method="inclusive")[8]
        print(f"| {name} | {kind} | {len(times)} | {statistics.median(times):.0f} | {p90:.0f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", help="the folder with pd-server and tikv-server")
    with LocalCluster(3, binaries=parser.parse_args().binaries, timeout=300) as cluster:
        cluster.launcher.pd("config", "POST", {"leader-schedule-limit": 0, "hot-region-schedule-limit": 0})
        clients = {kind: pytikv.TransactionClient.connect(cluster.url) for kind in CALLS}
        print("| leader | call | calls | median, ms | p90, ms |")
        print("|---|---|---|---|---|")
        phase("healthy", clients, None)
        leader = cluster.leader()
        phase("starved", clients, leader)
        if cluster.leader().name != leader.name:
            print("The leader has moved, so these figures are too low.")
        for client in clients.values():
            client.close()


if __name__ == "__main__":
    main()
