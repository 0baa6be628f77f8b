"""Records calls while `observe.telemetry` has a sink, by replacing parts of the clients. Otherwise nothing here runs.

`client.lifetime` replaces the parts in all open clients and their views when the first sink is installed, and
restores them when the last sink is removed. There are three ways:

* *Raw operations*: `client.raw.observed.ObservedRaw` replaces the view's backend and records each of its calls. So
  `exists` appears as a `raw_scan` of one key, and `add` as `raw_compare_and_swap`. A scan is one call for
  each page that its caller gets (`ObservedPages`), however many requests the page takes.
* *Transactions and snapshots* (`client.txn.observed`): the client makes subclasses that record. Those that began before
  the first sink are not recorded.
* *Other operations of a client* (`recorded`) look for the connection's telemetry at each call.

Calls that are refused because of their arguments or a closed client are not recorded. The record is current while the
coroutine and its tasks run, so lower layers find the record with `current_record()`.
"""

import functools
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, NamedTuple, cast

from pytikv.calls.outcome import counted
from pytikv.client.pages import Pages, Pair
from pytikv.observe.telemetry import Telemetry


class ObservedPages(NamedTuple):
    """A scan with telemetry. `record` fetches the next page of `pages` and records the fetch as one call."""

    pages: Pages
    record: Callable[[], Coroutine[Any, Any, Sequence[Pair]]]

    @property
    def is_done(self) -> bool:
        return self.pages.is_done

    def next_page(self) -> Coroutine[Any, Any, Sequence[Pair]]:
        return self.record()


async def record_raw_page(pages: Pages, telemetry: Telemetry) -> Sequence[Pair]:
    """Return the next page of a raw scan, as a call. The end of the scan is no call, unless it takes a request."""
    return [] if pages.is_done else await telemetry.run("raw_scan", pages.next_page())


def recorded[OperationT: Callable[..., Coroutine[Any, Any, Any]]](operation: OperationT) -> OperationT:
    """Record an operation of a client (`AsyncBase`) as ``client_`` and its name.

    Its writes are counted, with or without a sink, so that its errors have the outcome of the whole operation.
    """
    method = f"client_{operation.__name__}"

    @functools.wraps(operation)
    async def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        telemetry: Telemetry | None = self._connection.telemetry
        work = counted(operation, self, *args, **kwargs)
        return await (work if telemetry is None else telemetry.run(method, work))

    return cast("OperationT", call)
