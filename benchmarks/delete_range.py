"""The rate of `db.delete_range` in one region and in several, and over keys that are already deleted.

    python benchmarks/delete_range.py                          # starts `pytikv serve`
    python benchmarks/delete_range.py ~/.tiup                  # starts one real PD and TiKV
    python benchmarks/delete_range.py tikv://127.0.0.1:2379    # a cluster for tests; its new regions stay
    python benchmarks/delete_range.py --keys 100000 1000000    # equal rates show that the time is linear

Each row writes new keys under a prefix of its own, deletes them, and then deletes the same range again.
"""

import argparse
import itertools
import time
import uuid

import harness
import stores
from on_tikv import about, print_head, print_row

import pytikv
from pytikv.client.arguments import prefix_end

_KEYS_A_COMMIT = 1000


def measure(db: pytikv.TransactionClient, count: int, regions: int, value: bytes) -> list[str]:
    """Return the cells of one row."""
    start = f"bench_{uuid.uuid4().hex[:8]}/".encode()
    end = prefix_end(start)
    keys = [start + b"%012d" % number for number in range(count)]
    db.split([start, *(keys[count * number // regions] for number in range(1, regions)), end])
    for batch in itertools.batched(keys, _KEYS_A_COMMIT, strict=False):
        db.run(pytikv.Transaction.batch_put, dict.fromkeys(batch, value))
    cells = [f"{count:,} keys", str(len(db.region_ranges(start, end)))]
    for expected in (count, 0):
        told: list[pytikv.Progress] = []
        began = time.perf_counter()
        db.delete_range(start, end, on_progress=told.append)
        cells.append(f"{count / (time.perf_counter() - began):,.0f}")
        if told[-1].items != expected:
            raise SystemExit(f"error: {told[-1].items:,} keys were deleted instead of {expected:,}")
    return cells


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("target", nargs="?", help="a folder with pd-server and tikv-server, or a URL")
    parser.add_argument("--keys", nargs="+", type=stores.count, default=[50_000, 200_000])
    parser.add_argument("--regions", nargs="+", type=stores.count, default=[1, 8])
    parser.add_argument("--value-bytes", type=stores.count, default=100)
    given = parser.parse_args(arguments)
    print(about({"commit": harness.commit(), **harness.machine(), "load": harness.load()}))
    with stores.started(given.target) as url, pytikv.connect(url) as db:
        print_head("regions", "keys a second", "the same, if already deleted")
        for count, regions in itertools.product(given.keys, given.regions):
            print_row(measure(db, count, regions, bytes(given.value_bytes)))


if __name__ == "__main__":
    try:
        main()
    except (harness.Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
