"""Worker for the transactions of TPC-C, one at a time with asyncio. The arguments are the URL, a prefix and a seed.

Workers with the same seed load the same shop and make the same calls. With a fourth argument, the case `calls` also
writes its profile to that file.
"""

import asyncio
import collections
import contextlib
import cProfile
import itertools
import random
import sys
from collections.abc import Iterable
from pathlib import Path

import loop

import pytikv
import pytikv.model.batch

# A folder `shop` in PYTHONPATH takes the place of today's program.
sys.path.append(str(Path(__file__).resolve().parent.parent))
from shop.calls import MIX, Call, Terminal, UnknownItem
from shop.on_pytikv import PytikvShop, Tables
from shop.rows import Size, population

_SIZE = Size(warehouses=1, items=1000)
_WARM_UP_CALLS = 30
_DECKS = 20


def _deck(terminal: Terminal) -> list[Call]:
    """Draw 100 calls in exactly the specified mix. One more Delivery would change their cost by a twentieth."""
    left, deck = dict(MIX), []
    while any(left.values()):
        call = terminal.next_call()
        if left[type(call)]:
            left[type(call)] -= 1
            deck.append(call)
    return deck


def cases(url: str, prefix: str, seed: str, profile_file: str | None = None) -> dict[str, loop.Case]:
    """Connect, load the shop, and return the cases."""
    run = asyncio.new_event_loop().run_until_complete
    requests: collections.Counter[str] = collections.Counter()

    async def count(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
        requests[rpc.name] += 1
        return await proceed(rpc)

    tables = Tables(prefix.encode())
    db = run(pytikv.AsyncTransactionClient.connect(url))
    plain = PytikvShop(db, tables)
    run(plain.load(population(_SIZE, random.Random(seed))))
    terminal = Terminal(_SIZE, random.Random(seed))
    warm_up = [terminal.next_call() for _ in range(_WARM_UP_CALLS)]
    # The calls are drawn now, because that is no work of the client.
    drawn = itertools.cycle([call for _ in range(_DECKS) for call in _deck(terminal)])

    async def work(shop: PytikvShop, calls: Iterable[Call]) -> None:
        for call in calls:
            with contextlib.suppress(UnknownItem):
                await shop.run(0, call, lambda: None)

    def run_mix(n: int, shop: PytikvShop = plain) -> None:
        run(work(shop, itertools.islice(drawn, n)))

    def run_mix_ahead(n: int) -> None:
        # Version 0.5.0 has this function only in its module.
        pytikv.model.multi_get = pytikv.model.batch.multi_get
        # The import is here because the first program has no such form.
        from shop import reading_ahead

        run_mix(n, PytikvShop(db, tables, reading_ahead.form(db)))

    def count_calls(n: int) -> loop.More:
        with cProfile.Profile() as profile:
            run_mix(n)
        if profile_file is not None:
            profile.dump_stats(profile_file)
        return loop.More(calls=sum(entry.callcount for entry in profile.getstats()))

    def count_requests(n: int) -> loop.More:
        # An interceptor costs CPU time, so the requests are counted with another client.
        counted = PytikvShop(run(pytikv.AsyncTransactionClient.connect(url, interceptors=[count])), tables)
        run(work(counted, warm_up))
        requests.clear()
        run_mix(n, counted)
        return loop.More(requests=requests)

    run(work(plain, warm_up))
    return {"mix": run_mix, "mix_ahead": run_mix_ahead, "calls": count_calls, "requests": count_requests}


if __name__ == "__main__":
    loop.serve(cases(*sys.argv[1:]), version=pytikv.__version__)
