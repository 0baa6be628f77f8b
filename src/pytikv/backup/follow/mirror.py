"""The target of `copy --follow`: a store that gets whole transactions in commit order.

Each transaction also writes the position into the copy's marker. So the position always fits the data, and a run
that has lost the marker cannot commit.
"""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Mapping

from msgspec import UNSET
from msgspec.structs import replace

from pytikv.backup.follow.other_writers import OtherWriters
from pytikv.backup.follow.steps import Step
from pytikv.backup.job import Job, logger
from pytikv.backup.markers import Event, Unfinished
from pytikv.backup.moments import show
from pytikv.backup.plan.table_search import point
from pytikv.backup.store import comparing
from pytikv.backup.store.marking import Markers, passed_on_record, write_options
from pytikv.backup.store.stores import Store, write_all
from pytikv.backup.store.tables import outwait_catalogs
from pytikv.client.bulk_access import flush_portion
from pytikv.client.txn.blocking.client import Transaction
from pytikv.errors import TikvError, UnsupportedByServer
from pytikv.types import Timestamp


class Mirror:
    """`Target` for a store whose `marker` has a position. Creating it takes the marker over. Raises TakenOver."""

    operation = "copy"
    remedy = "run the copy again with --start-over"

    def __init__(self, store: Store, marker: Unfinished, buffer_bytes: int) -> None:
        self._store = store
        self._markers = Markers(store, marker.spans)
        self._large: Transaction | None = None
        """The pipelined transaction that collects the portions of a commit."""
        self._is_pipelined = True
        self._others = OtherWriters(store, buffer_bytes)
        self.marker = self._markers.take(marker, uuid.uuid4().hex)

    def __str__(self) -> str:
        return f"the copy in {self._store}"

    @property
    def position(self) -> int:
        """See `Target`."""
        return self.marker.position or 0

    @property
    def last_commit(self) -> int:
        """See `Target`."""
        return self.marker.last_commit or 0

    def resume(self) -> None:
        """See `Target`. Writing the marker also decides a commit whose response was lost."""
        self._roll_back()
        self.marker = self._markers.take(self.marker, self.marker.run)
        self._others.begin(self.marker)

    def write(self, step: Step) -> None:
        """See `Target`."""
        writes = {key: value for _, key, value in step.changes}
        # A watch of the target must find the record with the first restored change.
        writes.update(passed_on_record(span, self._store.txn.current_timestamp()) for span in step.restored)
        self._others.look()
        marker = self._after(step)
        if not step.is_whole and self._is_pipelined and self._send_portion(writes):
            return
        if (txn := self._large) is not None:
            flush_portion(txn, writes)
            self._markers.advance(txn, self.marker, marker)
            txn.commit()
            self._large = None
        else:
            self._store.txn.run(self._apply, writes, marker, **write_options())
        self.marker = marker

    def _apply(self, txn: Transaction, writes: Mapping[bytes, bytes | None], marker: Unfinished) -> None:
        self._markers.advance(txn, self.marker, marker)
        write_all(txn, writes)

    def _after(self, step: Step) -> Unfinished:
        """Return the marker that fits the store after a step."""
        return replace(
            self.marker,
            position=step.position,
            last_commit=max(self.last_commit, step.last_commit),
            untouched_until=self._others.untouched_until,
            source_holds=step.source_holds or UNSET,
        )

    def _send_portion(self, writes: Mapping[bytes, bytes | None]) -> bool:
        """Add writes to the pipelined transaction. Return False if the store has none."""
        if self._large is None:
            self._large = self._store.txn.begin(**write_options() | {"pipelined": True})
        try:
            flush_portion(self._large, writes)
        except UnsupportedByServer:
            self._roll_back()
            self._is_pipelined = False
            logger.warning(
                "%s has no pipelined transactions, so large ones are applied in parts, first after %s",
                self._store,
                show(self.position),
            )
        return self._is_pipelined

    def flush(self) -> None:
        """See `Target`. All whole steps are stored already."""

    def tidy(self) -> None:
        """See `Target`. Nothing is left for later."""

    def save(self, ended: str = "") -> None:
        """See `Target`."""
        self._roll_back()
        self._markers.check(self.marker)
        if ended:
            marker = replace(self.marker, ended=ended)
            self._store.transact(lambda txn: self._markers.advance(txn, self.marker, marker))
            self.marker = marker

    def close(self) -> None:
        """Release what the mirror holds in the store."""
        self._roll_back()
        self._others.close()

    def _roll_back(self) -> None:
        """Drop the portions of an incomplete commit."""
        txn, self._large = self._large, None
        if txn is not None:
            with contextlib.suppress(TikvError):
                txn.rollback()

    def finish(self, source: Store, job: Job) -> None:
        """Check the copy and remove the marker, so that the store is ready for use. Raises RangeChanged."""
        touched = self._others.keys()
        spans = source.regions(self.marker.spans) if touched is None else [point(key) for key in touched]
        if repairs := comparing.repairs(source, Timestamp(self.position), self._store, spans, job):
            self._store.txn.run(self._apply, repairs, self.marker, **write_options())
            logger.warning(
                "a program has changed the catalog or the description of a table in %s, as reading it with another "
                "declaration does. They are the source's again, so run `pytikv table plan` there",
                self._store,
            )
            outwait_catalogs()
        self._markers.remove(self.marker, Event.FINISH)
