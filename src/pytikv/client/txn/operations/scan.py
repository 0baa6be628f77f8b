"""The scan of a transaction, whose pages are read in order with the transaction's other operations."""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Sequence

from pytikv.client.pages import Pages, Pair, ScanSpec
from pytikv.client.txn.state.lifecycle import Lifecycle


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class TransactionScan:
    """A scan in which each page counts as an operation of the transaction, with the checks of `Lifecycle`.

    The scan starts with its first page. Only then does it call `start`, which looks at the transaction's writes.
    """

    life: Lifecycle
    wait: Callable[[], Awaitable[None]]
    start: Callable[[ScanSpec], Awaitable[Pages]]
    spec: ScanSpec
    scan: Pages | None = None

    @property
    def is_done(self) -> bool:
        """See `Pages`."""
        return self.scan is not None and self.scan.is_done

    async def next_page(self) -> Sequence[Pair]:
        """See `Pages`."""
        if not self.life.token:
            await self.wait()
        with self.life:
            if self.scan is None:
                self.scan = await self.start(self.spec)
            return await self.scan.next_page()
