"""Worker for transactions in the embedded store, bare rocksdict, and keys with many versions.

The argument is a directory. rocksdict runs in raw mode with its defaults, so writes go to the log without a sync, as
with `embedded://PATH?sync=off`.
"""

import sys
from pathlib import Path

import loop
import rocksdict
import versions

import pytikv

_FILL_BATCH = 1_000


def main() -> None:
    """Fill both stores, then serve the cases."""
    directory = Path(sys.argv[1])
    bare = rocksdict.Rdict(str(directory / "bare"), rocksdict.Options(raw_mode=True))
    url = f"embedded://{directory / 'ours'}?sync=off"
    db, raw = pytikv.TransactionClient.connect(url), pytikv.RawClient.connect(url)

    def bare_put(n: int) -> None:
        put = bare.put
        for key in loop.take(n):
            put(key, loop.VALUE)

    def commit(n: int) -> None:
        for key in loop.take(n):
            with db.begin() as txn:
                txn.put(key, loop.VALUE)

    def read_and_commit(n: int) -> None:
        for key in loop.take(n):
            with db.begin() as txn:
                txn.get(key)
                txn.put(key, loop.VALUE)

    def get(n: int) -> None:
        for size in loop.passes(n):
            snapshot = db.snapshot()
            for key in loop.take(size):
                snapshot.get(key)

    def raw_get(n: int) -> None:
        for key in loop.take(n):
            raw.get(key)

    for start in range(0, len(loop.KEYS), _FILL_BATCH):
        keys = loop.KEYS[start : start + _FILL_BATCH]
        raw.batch_put(dict.fromkeys(keys, loop.VALUE))
        with db.begin() as txn:
            for key in keys:
                bare.put(key, loop.VALUE)
                txn.put(key, loop.VALUE)
    assert db.snapshot().get(loop.KEYS[0]) == bare.get(loop.KEYS[0]) == raw.get(loop.KEYS[0]) == loop.VALUE
    cases = {"bare_put": bare_put, "commit": commit, "read_and_commit": read_and_commit, "get": get, "raw_get": raw_get}
    loop.serve({**cases, **versions.cases(db)})


if __name__ == "__main__":
    main()
