"""The calls of `three_zones.py` with pytikv. `zones_go/main.go` does the same with client-go.

Usage: zones.py URL KEY...
Prints "kind key start seconds ok" for each call, until its standard input ends.
"""

import random
import sys
import threading
import time
from collections.abc import Callable

import pytikv

Call = Callable[[pytikv.TransactionClient, bytes], None]


def read(db: pytikv.TransactionClient, key: bytes) -> None:
    if db.snapshot().get(key) != key:
        raise ValueError("wrong value")


def write(db: pytikv.TransactionClient, key: bytes) -> None:
    with db.begin() as txn:
        txn.put(key + b"/ours", key)


def repeat(
    kind: str, call: Call, db: pytikv.TransactionClient, every_s: float, key: str, over: threading.Event
) -> None:
    while not over.is_set():
        began, outcome = time.time(), "true"
        try:
            call(db, key.encode())
        except (pytikv.TikvError, ValueError) as error:
            outcome = "false"
            sys.stderr.write(f"pytikv: {kind} {key}: {error!r}\n")
        took = time.time() - began
        sys.stdout.write(f"{kind} {key} {began:.6f} {took:.6f} {outcome}\n")
        # At an even pace, the calls of all threads would begin at the same moments.
        over.wait(every_s * random.uniform(0.5, 1.5) - took)


def main(url: str, *keys: str) -> None:
    over = threading.Event()
    with pytikv.TransactionClient.connect(url, forwarding=True) as db:
        kinds = (
            ("prefer_leader", read, db.with_options(replica_read="prefer_leader"), 0.04),
            ("read", read, db, 0.1),
            ("write", write, db, 0.2),
        )
        lanes = [threading.Thread(target=repeat, args=(*kind, key, over)) for key in keys for kind in kinds]
        for lane in lanes:
            lane.start()
        sys.stdin.read()
        over.set()
        for lane in lanes:
            lane.join()


if __name__ == "__main__":
    main(*sys.argv[1:])
