"""Settings that clients read, change and watch by key: the part of PD's etcd that `MetaStorage` gives access to.

Every change has a revision, a number that only grows, also over restarts. The last HISTORY changes are kept, so that a
client can continue a watch after a lost connection. Values that are stored elsewhere are added with `show`.

Thread-safe; reads never wait for the disk. Source: PD pkg/mcs/metastorage/server.
"""

import itertools
from collections import deque
from collections.abc import Iterable
from contextlib import AbstractContextManager
from typing import Final, NamedTuple

from pytikv.proto import meta_storagepb_pb2 as metastorage
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture
from pytikv.server.pd.state.storage import MetaStorage, load_number

HISTORY: Final = 1000
"""The number of changes that a new watch can catch up on."""
MAX_VALUE: Final = 3 << 19
"""The maximum size of a key with its value, as in etcd: 1.5 MiB."""
_REVISION_KEY: Final = b"pd/revision"
_PREFIX: Final = b"pd/value/"
_UNBOUNDED: Final = b"\0"


class Compacted(Exception):
    """The changes since this revision are no longer known."""


class Change(NamedTuple):
    """A new value, or a deletion (`pair` has no version)."""

    pair: metastorage.KeyValue
    previous: metastorage.KeyValue | None


class MetaValues:
    """Pairs ordered by key. Do not change the messages. Loads the pairs in `storage`."""

    def __init__(self, storage: MetaStorage, writer: AbstractContextManager[object]) -> None:
        self._storage = storage
        self._writer = writer
        self._mutex = mutex()
        # A start has its own revision, so that a client that has missed changes before it cannot continue a watch.
        self.revision = self._oldest = load_number(storage.get(_REVISION_KEY)) + 1
        """The revision of the last change."""
        self._pairs = {
            key[len(_PREFIX) :]: metastorage.KeyValue.FromString(data) for key, data in storage.scan(_PREFIX)
        }
        self._changes: deque[Change] = deque(maxlen=HISTORY)
        self.next_change: SharedFuture[None] = SharedFuture()
        """Done after the next change."""

    def get(self, key: bytes, end: bytes = b"") -> list[metastorage.KeyValue]:
        """Return the pair of `key`, or all pairs from `key` to `end` (b"\\0": to the last)."""
        with self._mutex:
            keys = sorted(one for one in self._pairs if is_in_range(one, key, end)) if end else [key]
            return [self._pairs[one] for one in keys if one in self._pairs]

    def since(self, revision: int) -> list[Change]:
        """Return the changes from this revision on. Raises Compacted."""
        with self._mutex:
            if revision < self._oldest:
                raise Compacted
            count = self.revision - revision + 1
            return list(itertools.islice(self._changes, max(0, len(self._changes) - count), None))

    def put(self, key: bytes, value: bytes) -> metastorage.KeyValue | None:
        """Set a value and return the previous pair. Writes to disk."""
        return self._change(key, value, stored=True)

    def delete(self, key: bytes) -> metastorage.KeyValue | None:
        """Delete a pair and return it, or None if there is none. Writes to disk."""
        with self._writer:
            return self._change(key, None, stored=True) if key in self._pairs else None

    def load(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """Add values that are stored elsewhere, when PD starts."""
        with self._mutex:
            for key, value in pairs:
                revision = self.revision
                self._pairs[key] = metastorage.KeyValue(
                    key=key, value=value, create_revision=revision, mod_revision=revision, version=1
                )

    def show(self, key: bytes, value: bytes | None) -> None:
        """Report a change of a value that is stored elsewhere (None: deleted). Writes the revision to disk."""
        self._change(key, value, stored=False)

    def _change(self, key: bytes, value: bytes | None, *, stored: bool) -> metastorage.KeyValue | None:
        with self._writer:
            revision, previous = self.revision + 1, self._pairs.get(key)
            pair = metastorage.KeyValue(key=key, mod_revision=revision)
            if value is not None:
                pair.value = value
                pair.create_revision = revision if previous is None else previous.create_revision
                pair.version = 1 if previous is None else previous.version + 1
            records: dict[bytes, bytes | None] = {_REVISION_KEY: revision.to_bytes(8, "big")}
            if stored:
                records[_PREFIX + key] = None if value is None else pair.SerializeToString()
            self._storage.write(records, sync=stored)
            with self._mutex:
                self._apply(pair, previous)
                woken, self.next_change = self.next_change, SharedFuture()
        woken.set_result(None)
        return previous

    def _apply(self, pair: metastorage.KeyValue, previous: metastorage.KeyValue | None) -> None:
        self.revision = pair.mod_revision
        self._oldest = max(self._oldest, self.revision - HISTORY + 1)
        self._changes.append(Change(pair, previous))
        if pair.version:
            self._pairs[pair.key] = pair
        else:
            self._pairs.pop(pair.key, None)


def is_in_range(key: bytes, start: bytes, end: bytes) -> bool:
    """Return whether a key is in a range of etcd. Without an `end`, the range is the key `start`."""
    return key == start if not end else start <= key and (end == _UNBOUNDED or key < end)
