"""Worker for the transactions of TPC-C, one at a time with asyncio. The arguments are the URL, a prefix and a seed.

Workers with the same seed load the same shop and make the same calls. With a fourth argument, the case `calls` also
writes its profile to that file.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import cProfile
import random
import sys
from pathlib import Path

import loop

import pytikv

sys.path.append(str(Path(__file__).resolve().parent.parent))
from shop.calls import Terminal, UnknownItem
from shop.on_pytikv import PytikvShop, Tables
from shop.rows import Size, population

_SIZE = Size(warehouses=1, items=1000)
_WARM_UP_CALLS = 30


def cases(url: str, prefix: str, seed: str, profile_file: str | None = None) -> dict[str, loop.Case]:
    """Connect, load the shop, and return the cases."""
    run = asyncio.new_event_loop().run_until_complete
    requests: collections.Counter[str] = collections.Counter()

    async def count(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
        requests[rpc.name] += 1
        return await proceed(rpc)

    tables = Tables(prefix.encode())
    plain = PytikvShop(run(pytikv.AsyncTransactionClient.connect(url, strict=True)), tables)
    run(plain.load(population(_SIZE, random.Random(seed))))
    terminal = Terminal(_SIZE, random.Random(seed))

    async def work(shop: PytikvShop, n: int) -> None:
        for _ in range(n):
            with contextlib.suppress(UnknownItem):
                await shop.run(0, terminal.next_call(), lambda: None)

    def count_calls(n: int) -> loop.More:
        with cProfile.Profile() as profile:
            run(work(plain, n))
        if profile_file is not None:
            profile.dump_stats(profile_file)
        return loop.More(calls=sum(entry.callcount for entry in profile.getstats()))

    def count_requests(n: int) -> loop.More:
        # An interceptor costs CPU time, so the requests are counted with another client.
        counted = PytikvShop(run(pytikv.AsyncTransactionClient.connect(url, strict=True, interceptors=[count])), tables)
        run(work(counted, _WARM_UP_CALLS))
        requests.clear()
        run(work(counted, n))
        return loop.More(requests=requests)

    run(work(plain, _WARM_UP_CALLS))
    return {"mix": lambda n: run(work(plain, n)), "calls": count_calls, "requests": count_requests}


if __name__ == "__main__":
    loop.serve(cases(*sys.argv[1:]), version=pytikv.__version__)
