"""Moves the committed entries of a log from its queue to their numbers. The keys are in `table-format.md` of the docs.

Each cluster has its own queue, because its clock may differ from those of others. The entries that a restore or a copy
has brought precede all that this cluster has appended since, whatever their stamps. If the log has moved several times
without being read, they are in several queues, perhaps also in this cluster's. Only their stamps can order those.
"""

import contextlib
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from pytikv.calls.current import current_deadline, deadline, seconds_of_call
from pytikv.calls.outcome import uncounted
from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, run_alone, scan_all, scan_pages, snapshot_at, write_all
from pytikv.client.txn.reads.restores import restore_state
from pytikv.client.txn.state.appends import LATE, WINDOW_MS, window_end
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import RestoreUnfinished
from pytikv.codec.tuples import decode, encode, encode_int, prefix_range
from pytikv.errors import CommitUndetermined, DeadlineExceeded, WriteConflict
from pytikv.types import MAX_TIMESTAMP, Timestamp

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
    until: int = 0
    """The stamp before which the moved entries of that queue end. 0: no moved entries are left in any queue."""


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

    async def collect(self, head: Head) -> None:
        """Merge a queue's entries above the floor with those that its pointers lead to, until the batch is full."""
        assert head.cluster_id is not None
        queues, queue, until = self._keys.queues, self._keys.queue(head.cluster_id), head.until or MAX_TIMESTAMP
        if head.next_entry:
            _, end = prefix_range(queues + encode(decode(head.next_entry)[:-1]))
            if not await self._take(queues + head.next_entry, end, 0):
                return

        # Entries with the stamp 0 are found only by their pointers.
        start = queue + encode((max(head.floor, 1),))
        pages = scan_pages(self._view, queue + encode((LATE,)), queue + encode((LATE, until)), FIRST_PAGE)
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
        await self._take(start, queue + encode((until,)))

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


def head_after(head: Head, batch: Batch, ts: int) -> Head:
    """Return the head that follows `head` when `batch`, which was read at `ts`, is numbered."""
    head = head._replace(last=head.last + len(batch.entries), next_entry=batch.next_entry)
    if head.until:
        # Moved entries were all committed before the move, so they need no window.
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
        found: list[Any] = await gather_parts(self._backend.rt, self._restore_state(view), view.get(keys.head))
        (is_standby, restored_ts), value = found
        stored = Head() if value is None else Head(*decode(value))
        head = stored
        if stored.restored_ts != restored_ts or (stored.cluster_id != own_id and not stored.until):
            # The log has moved, and may have the queues of other clusters.
            head = Head(stored.last, None, restored_ts, next_entry=stored.next_entry)
        if is_standby or self._is_done(head):
            return Numbered(head, view), True

        if head.cluster_id is None:
            head = await self._with_next_queue(view, head)
        batch = Batch(view, keys)
        await batch.collect(head)
        new = head_after(head, batch, ts)

        writes: dict[bytes, bytes | None] = dict.fromkeys([*batch.entries, *batch.pointers])
        added = list(batch.entries.values())
        writes.update(zip(map(keys.entry, range(head.last + 1, new.last + 1)), added, strict=True))
        # Reading a log that does not exist must not create it.
        if writes or (value is not None and new != stored):
            await write_all(txn, writes | {keys.head: encode(new)})
        return Numbered(new, view, added), not (head.until or batch.next_entry) or self._is_done(new)

    def _is_done(self, head: Head) -> bool:
        return head.numbered_ts >= self._began_ts or head.last >= self._wanted

    async def _restore_state(self, view: Reader) -> tuple[bool, int]:
        """Return whether the log is in a standby, whose source gives the numbers, and the time of its last restore."""
        ranges = [self._keys.range]
        unfinished, restored_ts = await restore_state(view, ranges, counts_standby=True)
        if unfinished and (await restore_state(view, ranges))[0]:
            raise RestoreUnfinished(f"log {self._name!r} is incomplete, because of {unfinished}: finish that")
        return bool(unfinished), restored_ts

    async def _with_next_queue(self, view: Reader, head: Head) -> Head:
        """Return `head` with the queue that has the oldest moved entry, or else with the queue of this cluster."""
        own_id, queues = self._backend.cluster_id, self._keys.queues
        moved: list[tuple[int, int, int]] = []
        start, end = prefix_range(queues)
        while found := await scan_all(view, start, end, 1, 1):
            cluster_id = decode(found[0][0], len(queues))[0]
            queue = self._keys.queue(cluster_id)
            # The entries of this cluster from before the restore have left it and come back.
            until = head.restored_ts if cluster_id == own_id else MAX_TIMESTAMP
            if (stamp := await _oldest_stamp(view, queue)) < until:
                moved.append((stamp, cluster_id, until))
            _, start = prefix_range(queue)
        if not moved:
            return head._replace(cluster_id=own_id)
        (_, cluster_id, until), *later = sorted(moved)
        if later:
            # The log went on in another cluster there, and may have come back to this queue afterwards.
            until = min(until, later[0][0] + 1)
        return head._replace(cluster_id=cluster_id, until=until)


async def _oldest_stamp(view: Reader, queue: bytes) -> int:
    """Return the lowest stamp among the entries and pointers of a queue, or MAX_TIMESTAMP if it has none."""
    oldest: int = MAX_TIMESTAMP
    for prefix in (queue, queue + encode((LATE,))):
        for key, _ in await scan_all(view, prefix + encode((1,)), prefix_range(prefix)[1], 1, 1):
            oldest = min(oldest, decode(key, len(prefix))[0])
    return oldest
