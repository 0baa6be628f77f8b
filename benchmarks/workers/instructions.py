"""Worker for `benchmarks/instructions.py`: `instructions.py KIND URL N` creates a client, warms it up, and makes N
calls.

The difference between two runs with different N is the cost of the calls. KIND is `raw` or `snapshot` for a get, `put`,
or `txn` for a transaction that reads and writes a key. Garbage collection is off, so that both runs do the same.

Puts are not atomic and transactions have snapshot isolation, as in the version that they are compared with.
"""

import gc
import sys
from collections.abc import Callable

import pytikv

_WARM = 50
_KEY, _VALUE = b"bench_00000001", b"v" * 100


def main() -> None:
    """Make N calls."""
    kind, url, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
    gc.disable()
    if kind in ("raw", "put"):
        with pytikv.RawClient.connect(url, atomic=False) as client:
            client.put(_KEY, _VALUE)
            _repeat(client.get if kind == "raw" else lambda key: client.put(key, _VALUE), count)
        return
    with pytikv.TransactionClient.connect(url) as db:

        def change(key: bytes) -> None:
            with db.begin(isolation="SI") as txn:
                txn.get(key)
                txn.put(key, _VALUE)

        change(_KEY)
        _repeat(change if kind == "txn" else db.snapshot(cache=False).get, count)  # every get sends a request


def _repeat(call: Callable[[bytes], object], count: int) -> None:
    for _ in range(_WARM + count):
        call(_KEY)


if __name__ == "__main__":
    main()
