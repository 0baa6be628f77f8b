"""Cases for `counted.py`: embedded scans, where a pair is an operation. The argument is "memory" or a folder."""

import loop

import pytikv

PAIRS = 20_000
_VALUE = b"v" * 100


def cases(place: str) -> dict[str, loop.Case]:
    """Fill two stores, and return the cases."""
    urls = ["embedded://:memory:" if place == "memory" else f"embedded://{place}/{name}" for name in ("raw", "txn")]
    raw, db = pytikv.RawClient.connect(urls[0]), pytikv.TransactionClient.connect(urls[1])
    pairs = {b"scan_%08d" % i: _VALUE for i in range(PAIRS)}
    raw.batch_put(pairs)
    with db.begin() as txn:
        for key, value in pairs.items():
            txn.put(key, value)
    return {"raw": lambda n: _scan(raw, n), "txn": lambda n: _scan(db.snapshot(), n)}


def _scan(reader: pytikv.RawClient | pytikv.Snapshot, pairs: int) -> None:
    size = 0
    for _, value in reader.scan(b"scan_", b"scan_%08d" % pairs):
        size += len(value)
    assert size == pairs * len(_VALUE)
