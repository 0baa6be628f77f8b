"""Runs blocking calls in parallel. Unlike with `ThreadPoolExecutor`, a call that hangs lets the process end."""

import threading
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future

from pytikv._support.signals import join


def map_in_daemons[T, R](function: Callable[[T], R], items: Iterable[T], threads: int) -> list[R]:
    """Wait for all calls, then return their results in order, or raise the first error."""
    calls = [(item, Future[R]()) for item in items]
    waiting = deque(calls)

    def work() -> None:
        while True:
            try:
                item, future = waiting.popleft()
            except IndexError:
                return
            try:
                future.set_result(function(item))
            except BaseException as error:
                future.set_exception(error)

    workers = [threading.Thread(target=work, name="pytikv-map", daemon=True) for _ in calls[:threads]]
    for worker in workers:
        worker.start()
    for worker in workers:
        join(worker)
    return [future.result() for _, future in calls]
