"""Worker that runs proxies in front of servers. The case `delay` holds each response back for `n` microseconds.

`cluster [BINARIES]` starts a PD and a store behind proxies. `port PORT` starts a proxy for a server on 127.0.0.1.
"""

import contextlib
import sys
from collections.abc import Callable

import loop

from pytikv.cluster import LocalCluster
from pytikv.rt.fault_proxy import FaultProxy

Delay = Callable[[float], None]


def cluster(stack: contextlib.ExitStack, binaries: str | None = None) -> tuple[str, Delay]:
    started = stack.enter_context(LocalCluster(1, api_version=1, binaries=binaries, proxies=True, timeout=120))

    def delay(seconds: float) -> None:
        for server in (started.pd, *started.stores):
            server.delay(seconds)

    return started.url, delay


def port(stack: contextlib.ExitStack, number: str) -> tuple[str, Delay]:
    proxy = stack.enter_context(FaultProxy("127.0.0.1", int(number)))
    # A cluster's proxies also put the whole delay on the way back.
    return proxy.address, lambda seconds: proxy.delay(seconds, "down")


def main(kind: str, *arguments: str) -> None:
    start = {"cluster": cluster, "port": port}[kind]
    with contextlib.ExitStack() as stack:
        address, delay = start(stack, *arguments)
        # `serve` ends the process without leaving this block, so the cluster's files need a case that deletes them.
        loop.serve({"delay": lambda n: delay(n / 1e6), "stop": lambda _: stack.close()}, address=address)


if __name__ == "__main__":
    main(*sys.argv[1:])
