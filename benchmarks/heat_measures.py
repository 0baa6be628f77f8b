"""Time and memory of `pytikv heat` with many regions, all of which have traffic. Needs Linux.

The regions exist only in the HTTP API of pytikv's PD, which runs in this process. Before each sample after the first,
a hundredth of them split or merge.

    python benchmarks/heat_measures.py [--regions 100000] [--samples 1]
"""

import argparse
import asyncio
import itertools
import json
import random
import re
import sys
import tempfile
import time

from pytikv.codec import api
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.aio import AioRuntime
from pytikv.server.pd.state.regions import RegionInfo, RegionTree
from pytikv.server.serve import ServeConfig, Server
from pytikv.server.traffic import Traffic
from pytikv.tools.heat import recording

_ANY = "127.0.0.1:0"
_PROGRAM = """
import atexit, sys
from pytikv.tools.cli import main
atexit.register(lambda: print(open("/proc/self/status").read(), file=sys.stderr))
main()
"""


class Regions:
    """Answers the scans of a sample. `ended` is set when one more than `samples` begins."""

    def __init__(self, count: int, samples: int) -> None:
        self._random = random.Random(1)
        self._numbers = list(range(0, 100 * (count - 1), 100))
        self._left = samples
        self._tree, self._is_used = self._make_tree(), False
        self.ended = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    def _make_tree(self) -> RegionTree:
        codec, tree, rng = api.v2(0, is_raw=True), RegionTree(), self._random
        keys = [codec.region_key(codec.encode_key(b"session/%032d" % n)) for n in sorted(set(self._numbers))]
        peers = [metapb.Peer(id=n, store_id=n) for n in (1, 2, 3)]
        for number, (start, end) in enumerate(itertools.pairwise([b"", *keys, b""]), 1):
            region = metapb.Region(id=number, start_key=start, end_key=end, peers=peers)
            written, read = (int(1000 * rng.paretovariate(1)) for _ in range(2))
            tree.put(RegionInfo(region, peers[0], traffic=Traffic(written, read)))
        return tree

    def scan(self, start: bytes, end: bytes, limit: int) -> list[RegionInfo]:
        if not start and self._is_used:
            self._left -= 1
            if not self._left:
                self._loop.call_soon_threadsafe(self.ended.set)
            for at in self._random.sample(range(len(self._numbers)), len(self._numbers) // 200):
                self._numbers[at] = self._random.randrange(100 * len(self._numbers))
            self._tree = self._make_tree()
        self._is_used = True
        return self._tree.scan(start, end, limit)


async def measure(count: int, samples: int, page: str) -> None:
    rt, regions = AioRuntime(), Regions(count, samples)
    server = Server(rt, ServeConfig(api_version="2", addr=_ANY, pd_addr=_ANY, status_addr=_ANY))
    await server.start()
    scan = server.pd.regions.scan
    server.pd.regions.scan = lambda *args: (regions.scan if args[2:] == (recording._PAGE,) else scan)(*args)
    words = ["heat", "--url", server.url, "--html", page, "--every", "0.1", "--for", "inf" if samples > 1 else "0"]
    began, pipe = time.perf_counter(), asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", _PROGRAM, *words, stdout=pipe, stderr=pipe)
    if samples > 1:
        await regions.ended.wait()
        process.terminate()
    out, err = await process.communicate()
    seconds = time.perf_counter() - began
    await server.stop()
    await rt.close()
    assert process.returncode == 0, err.decode()
    peak_mb = int(re.search(rb"VmHWM:\s+(\d+) kB", err)[1]) * 1024 // 10**6
    print(out.decode().splitlines()[0])
    print(json.dumps({"seconds": round(seconds, 1), "peak_mb": peak_mb}))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--regions", type=int, default=100_000)
    parser.add_argument("--samples", type=int, default=1)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(measure(arguments.regions, arguments.samples, f"{folder}/heat.html"))
