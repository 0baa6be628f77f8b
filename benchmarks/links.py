"""Links with a real delay between a benchmark and its servers, and the round trips that they give.

The proxies run in processes of their own. As threads, they would wait for the client's GIL and count as its CPU time.
"""

import contextlib
import statistics
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping

from harness import Unavailable, Worker

_PROBES = 200

Probe = Callable[[], Awaitable[object]]
"""Makes one round trip, for which the server has next to no work."""


class Link:
    """The proxies in front of a cluster or a server. Clients connect to `address`. There is no delay at first."""

    def __init__(self, worker: Worker) -> None:
        self.address: str = worker.about["address"]
        self._worker = worker

    async def delay(self, seconds: float, probes: Mapping[str, Probe]) -> None:
        """Add `seconds` to each round trip from now on, and print what a trip to each server really takes."""
        before = {name: await _median_ms(probe) for name, probe in probes.items()}
        self._worker.run("delay", round(seconds * 1e6))
        for name, probe in probes.items():
            after = await _median_ms(probe)
            print(f"round trip to {name}: {after:.2f} ms, and {before[name]:.2f} ms through the proxy without a delay")


async def _median_ms(probe: Probe) -> float:
    seconds = []
    for _ in range(_PROBES):
        began = time.perf_counter()
        await probe()
        seconds.append(time.perf_counter() - began)
    return statistics.median(seconds) * 1e3


def to_new_cluster(binaries: str | None) -> contextlib.AbstractContextManager[Link]:
    """Run one PD and one store behind proxies: the real ones in a folder, or pytikv's own. Raises Unavailable."""
    folder = [] if binaries is None else [binaries]
    return _link("cluster", *folder)


def to_port(port: int) -> contextlib.AbstractContextManager[Link]:
    """Run a proxy in front of a server on 127.0.0.1. Raises Unavailable."""
    return _link("port", str(port))


@contextlib.contextmanager
def _link(kind: str, *arguments: str) -> Iterator[Link]:
    with contextlib.closing(Worker(f"proxies of a {kind}", "proxies.py", kind, *arguments)) as worker:
        try:
            yield Link(worker)
        finally:
            # After Ctrl-C, the worker has ended by itself.
            with contextlib.suppress(OSError, Unavailable):
                worker.run("stop", 1)
