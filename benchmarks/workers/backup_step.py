"""One step of `backup_measures.py`. Prints its duration, CPU time and peak memory as JSON.

backup_step.py fill|scan|backup|restore URL FOLDER KIND PAIRS VALUE_BYTES
"""

import json
import random
import resource
import sys
import time
from pathlib import Path

import pytikv
from pytikv.backup import backup, restore

_BATCH_BYTES = 1 << 20


def fill(url: str, kind: str, pairs: int, value_bytes: int) -> None:
    """Write pairs in batches of 1,000, or of 1 MiB. Values compress to about half."""
    pool = random.Random(1).randbytes(value_bytes + (8 << 20)).hex().encode()
    step = max(1, min(1000, _BATCH_BYTES // value_bytes))
    with (pytikv.TransactionClient if kind == "txn" else pytikv.RawClient).connect(url) as client:
        for first in range(0, pairs, step):
            batch = [
                (b"bench_%010d" % number, pool[(at := number * value_bytes % (16 << 20)) : at + value_bytes])
                for number in range(first, min(first + step, pairs))
            ]
            if isinstance(client, pytikv.RawClient):
                client.batch_put(batch)
            else:
                with client.begin() as txn:
                    for key, value in batch:
                        txn.put(key, value)


def scan(url: str, kind: str, value_bytes: int) -> int:
    size = max(1, min(256, _BATCH_BYTES // value_bytes))
    with (pytikv.TransactionClient if kind == "txn" else pytikv.RawClient).connect(url) as client:
        view = client if isinstance(client, pytikv.RawClient) else client.snapshot()
        return sum(1 for _ in view.scan(batch_size=size))


def peak_mb() -> float:
    """Return the peak memory. On Linux, `ru_maxrss` would include that of the parent process."""
    status = Path("/proc/self/status")
    if status.exists():
        return int(status.read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1e6


def main(step: str, url: str, folder: str, kind: str, pairs: int, value_bytes: int) -> None:
    began, cpu = time.perf_counter(), time.process_time()
    if step == "fill":
        fill(url, kind, pairs, value_bytes)
    elif step == "scan":
        assert scan(url, kind, value_bytes) == pairs
    elif step == "backup":
        assert backup(url, folder, kind=kind, on_progress=lambda _: None).pairs == pairs
    else:
        assert restore(folder, url, on_progress=lambda _: None).pairs == pairs
    print(json.dumps({"seconds": time.perf_counter() - began, "cpu": time.process_time() - cpu, "mb": peak_mb()}))


if __name__ == "__main__":
    main(*sys.argv[1:5], int(sys.argv[5]), int(sys.argv[6]))
