"""Moves the committed entries of a log from its queue to their numbers. The keys are in `table-format.md` of the docs.

Each cluster has its own queue, because stamps of different clocks cannot be compared. A restore or a copy can bring the
queue of another cluster. Its entries were committed before all that this cluster has appended, so they come first.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from pytikv.calls.current import current_deadline, deadline, seconds_of_call
from pytikv.calls.outcome import uncounted
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, run_alone, scan_all, scan_pages, snapshot_at, write_all
from pytikv.client.txn.reads.restores import restore_state
from pytikv.client.txn.state.appends import LATE, WINDOW_MS, window_end
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import RestoreUnfinished
from pytikv.codec.tuples import decode, encode, encode_int, prefix_range
from pytikv.errors import CommitUndetermined, DeadlineExceeded, WriteConflict
from pytikv.types import Timestamp

BATCH_ENTRIES: Final = 1000
BATCH_BYTES: Final = 4 << 20
FIRST_PAGE: Final = 32
"""The first page of a scan is small, because entries may have megabytes."""
_BATCH_POINTERS: Final = 32
"""Each pointer costs a batch two scans."""


class Keys:
    """The keys of one log, which all begin with `prefix`."""

    def __init__(self, prefix: bytes) -> None:
        self.range = prefix_range(prefix)
        # With strings here, `upkeep.footprint` would take the keys for those of tables.
        self.head = prefix + encode((b"head",))
        self.first = prefix + encode((b"first",))
        self.entries = prefix + encode((b"entry",))
        self.queues = prefix + encode((b"queue",))

    def entry(self, number: int) -> bytes:
        """Return the key of a numbered entry."""
        return self.entries + encode_int(number)

    def queue(self, cluster_id: int) -> bytes:
        """Return the prefix of the entries that were appended in one cluster and have no number yet."""
        return self.queues + encode_int(cluster_id)


class Head(NamedTuple):
    """The stored state of the numbering. It is encoded as a tuple."""

    last: int = 0
    cluster_id: int | None = None
    """The cluster whose queue is being numbered. None: the next queue must be looked up."""
    restored_ts: int = 0
    """The last restore or copy into the log that the numbering has noticed."""
    floor: int = 0
    """No entry with a lower stamp is in that queue or can appear there, unless it has a pointer."""
    numbered_ts: int = 0
    """All transactions that committed up to this timestamp are numbered."""
    next_entry: bytes = b""
    """The key before which a full batch ended, without `Keys.queues`. Its transaction comes next, and stays whole."""


class Numbered(NamedTuple):
    """A log after its numbering. It has all entries up to `head.last`, so a reader needs no further timestamp."""

    head: Head
    view: Reader
    """The snapshot of the last batch's transaction, with the entries that were numbered before it."""
    added: Sequence[bytes] = ()
    """The entries that this transaction has numbered. They end at `head.last`."""


class Batch:
    """The next entries in the snapshot `view`, in the order in which they get their numbers."""

    def __init__(self, view: Reader, keys: Keys) -> None:
        self._view = view
        self._keys = keys
        self._size = 0
        self.entries: dict[bytes, bytes] = {}
        """The values by their keys. A key can be found twice: in its window, and by a pointer or `next_entry`."""
        self.pointers: list[bytes] = []
        self.next_entry = b""
        """The first entry that did not fit, or `b""` if the queue has no more."""
        self.next_stamp = 0
        """The stamp of that entry, or 0 if the batch did not get past the previous `next_entry`'s transaction."""

    async def collect(self, head: Head, cluster_id: int) -> None:
        """Merge a queue's entries above the floor with those that its pointers lead to, until the batch is full."""
        queues, queue = self._keys.queues, self._keys.queue(cluster_id)
        if head.next_entry:
            _, end = prefix_range(queues + encode(decode(head.next_entry)[:-1]))
            if not await self._take(queues + head.next_entry, end, 0):
                return

        # Entries with the stamp 0 are found only by their pointers.
        start = queue + encode((max(head.floor, 1),))
        pages = scan_pages(self._view, *prefix_range(queue + encode((LATE,))), FIRST_PAGE)
        while page := await pages.next_page():
            for key, value in page:
                _, stamp, writer = decode(key, len(queue))
                position = queue + encode((stamp, writer))
                if not await self._take(start, position):
                    return
                start = max(start, position)
                # The pointer can go even if its entries do not fit, because `next_entry` then leads to them.
                self.pointers.append(key)
                if not await self._take(*prefix_range(queue + value + encode((writer,))), stamp):
                    return
        await self._take(start, prefix_range(queue)[1])

    async def _take(self, start: bytes, end: bytes, stamp: int | None = None) -> bool:
        """Add the entries of a range. Return False if one does not fit. Without `stamp`, the keys have the stamps."""
        if start >= end:
            return True
        pages = scan_pages(self._view, start, end, FIRST_PAGE)
        while page := await pages.next_page():
            for key, value in page:
                if key in self.entries:
                    continue
                if self._is_full():
                    self.next_entry = key.removeprefix(self._keys.queues)
                    self.next_stamp = decode(self.next_entry)[1] if stamp is None else stamp
                    return False
                self.entries[key] = value
                self._size += len(value)
        return True

    def _is_full(self) -> bool:
        return len(self.entries) >= BATCH_ENTRIES or self._size >= BATCH_BYTES or len(self.pointers) > _BATCH_POINTERS


def head_after(head: Head, batch: Batch, ts: int, *, is_own_queue: bool) -> Head:
    """Return the head that follows `head` when `batch`, which was read at `ts`, is numbered."""
    head = head._replace(last=head.last + len(batch.entries), next_entry=batch.next_entry)
    if not is_own_queue:
        # Nobody appends to this queue, so it needs no window.
        if batch.next_entry:
            return head._replace(floor=max(head.floor, batch.next_stamp))
        return Head(head.last, None, head.restored_ts)

    floor = ts - Timestamp.compose(WINDOW_MS)
    if batch.next_entry:
        # A commit's timestamp is above its stamp, so all commits up to `next_stamp` have lower stamps.
        numbered_ts = max(head.numbered_ts, batch.next_stamp)
        return head._replace(floor=max(head.floor, min(floor, batch.next_stamp)), numbered_ts=numbered_ts)
    if batch.entries:
        return head._replace(floor=max(head.floor, floor), numbered_ts=ts)
    # An idle log gets one more write, as soon as that can move the floor past all deleted keys.
    if not head.floor or (head.floor < head.numbered_ts and window_end(head.numbered_ts) <= ts):
        return head._replace(floor=floor)
    return head


class Numbering:
    """Numbers the entries that were committed before the call, or at least those up to the number `wanted`."""

    def __init__(self, backend: TxnBackend, keys: Keys, name: str, wanted: float) -> None:
        self._backend = backend
        self._keys = keys
        self._name = name
        self._wanted = wanted
        self._began_ts = 0

    async def run(self) -> Numbered:
        """Each batch has the time of one call. Raises RestoreUnfinished."""
        while True:
            # Giving numbers changes no data, so it does not count in the outcome of an error.
            numbered, is_done = await uncounted(self._commit_batch())
            if is_done:
                return numbered

    async def _commit_batch(self) -> tuple[Numbered, bool]:
        backend = self._backend
        with deadline(seconds_of_call(backend.config)):
            while backend.rt.now() < (current_deadline() or 0):
                # Whichever reader has committed, the next attempt finds out from the head.
                with contextlib.suppress(CommitUndetermined, WriteConflict):
                    return await run_alone(backend, self._number_batch, causal=True)
        raise DeadlineExceeded(f"the time ran out while log {self._name!r} was read")

    async def _number_batch(self, txn: AsyncTransaction) -> tuple[Numbered, bool]:
        """Number one batch in `txn`. Return the log after the commit of `txn`, and whether the call is done then."""
        keys, own_id, ts = self._keys, self._backend.cluster_id, int(txn.start_ts)
        self._began_ts = self._began_ts or ts
        view = snapshot_at(self._backend, ts)
        found: list[Any] = await self._backend.rt.gather(self._restore_state(view), view.get(keys.head))
        (is_standby, restored_ts), value = found
        stored = Head() if value is None else Head(*decode(value))
        head = stored._replace(restored_ts=restored_ts)
        if stored.restored_ts != restored_ts and stored.cluster_id == own_id:
            # The data may have been in another cluster meanwhile, and have a queue from there.
            head = Head(stored.last, None, restored_ts, next_entry=stored.next_entry)
        if is_standby or self._is_done(head):
            return Numbered(head, view), True

        cluster_id = await self._next_queue(view) if head.cluster_id is None else head.cluster_id
        batch = Batch(view, keys)
        await batch.collect(head, cluster_id)
        is_own_queue = cluster_id == own_id
        new = head_after(head._replace(cluster_id=cluster_id), batch, ts, is_own_queue=is_own_queue)

        writes: dict[bytes, bytes | None] = dict.fromkeys([*batch.entries, *batch.pointers])
        added = list(batch.entries.values())
        writes.update(zip(map(keys.entry, range(head.last + 1, new.last + 1)), added, strict=True))
        # Reading a log that does not exist must not create it.
        if writes or (value is not None and new != stored):
            await write_all(txn, writes | {keys.head: encode(new)})
        return Numbered(new, view, added), (is_own_queue and not batch.next_entry) or self._is_done(new)

    def _is_done(self, head: Head) -> bool:
        has_all = head.cluster_id == self._backend.cluster_id and head.numbered_ts >= self._began_ts
        return has_all or head.last >= self._wanted

    async def _restore_state(self, view: Reader) -> tuple[bool, int]:
        """Return whether the log is in a standby, whose source gives the numbers, and the time of its last restore."""
        ranges = [self._keys.range]
        unfinished, restored_ts = await restore_state(view, ranges, counts_standby=True)
        if unfinished and (await restore_state(view, ranges))[0]:
            raise RestoreUnfinished(f"log {self._name!r} is incomplete, because of {unfinished}: finish that")
        return bool(unfinished), restored_ts

    async def _next_queue(self, view: Reader) -> int:
        """Return the id of another cluster whose queue has entries, or else that of this cluster."""
        own_id, queues = self._backend.cluster_id, self._keys.queues
        own_start, own_end = prefix_range(self._keys.queue(own_id))
        for start, end in ((queues, own_start), (own_end, prefix_range(queues)[1])):
            for key, _ in await scan_all(view, start, end, 1, 1):
                return int(decode(key, len(queues))[0])
        return own_id
