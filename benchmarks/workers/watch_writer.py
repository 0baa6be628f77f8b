"""Commits the changes that `watch_measures.py` watches. Each case writes `n` changes below the prefix of its name."""

import itertools
import struct
import sys
import time

import loop

import pytikv

TXNS_A_SECOND = 100


def main() -> None:
    """Serve the cases."""
    db = pytikv.TransactionClient.connect(sys.argv[1])
    numbers = itertools.count()

    def commit(prefix: bytes, keys: int) -> None:
        with db.begin() as txn:
            # A value begins with the time just before its commit. All processes have the same monotonic clock.
            value = struct.pack("d", time.monotonic()) + loop.VALUE[8:]
            for number in itertools.islice(numbers, keys):
                txn.put(b"%s%010d" % (prefix, number), value)

    def paced(prefix: bytes, keys: int, n: int) -> None:
        began = time.monotonic()
        for done in range(n // keys):
            time.sleep(max(0.0, began + done / TXNS_A_SECOND - time.monotonic()))
            commit(prefix, keys)

    def flood(n: int) -> None:
        for _ in range(n // loop.TXN_KEYS):
            commit(b"flood", loop.TXN_KEYS)

    loop.serve(
        {"single": lambda n: paced(b"single", 1, n), "steady": lambda n: paced(b"steady", 10, n), "flood": flood}
    )


if __name__ == "__main__":
    main()
