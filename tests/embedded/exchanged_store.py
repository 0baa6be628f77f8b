"""Checks that a store's directory opens on another system. `make windows` runs this on Linux and Windows in turn.

    python tests/embedded/exchanged_store.py DIRECTORY NUMBER

Each run expects the commits of all lower numbers, adds its own, and ends without closing the store. So the next run
finds data both in RocksDB's files and in its log.
"""

import os
import sys

import pytikv


def rows_of(number: int) -> dict[bytes, bytes]:
    return {b"%d/%03d" % (number, byte): bytes([byte]) * 300 + b"\r\n\x1a" for byte in range(256)}


def main(directory: str, number: int) -> None:
    db = pytikv.connect(f"embedded://{directory}")
    with db.begin() as txn:
        found = dict(txn.scan())
        assert found == {key: value for earlier in range(number) for key, value in rows_of(earlier).items()}
        txn.batch_put(rows_of(number))
    print(f"{sys.platform} has read {len(found)} keys of earlier runs", flush=True)
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
