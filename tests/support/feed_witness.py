"""Checks what one subscription was sent against the protocol and against the versions in the store."""

from pytikv.codec import memcomparable
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.server.engine.interface import CF_WRITE
from pytikv.server.mvcc.keys import split_data_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import WriteType, decode_write

Event = cdcpb.Event


def stored_versions(engine):
    """Return the value (None: deleted) and the old value of each version, by encoded key and commit_ts."""
    reader, found = MvccReader(engine), {}
    for stored, data in engine.scan(CF_WRITE):
        (key, ts), write = split_data_key(stored), decode_write(data)
        if write.write_type in (WriteType.PUT, WriteType.DELETE):
            value = reader.load_value(key, write) if write.write_type is WriteType.PUT else None
            found[key, ts] = value, reader.get(key, ts - 1) or b""
    return found


class Witness:
    """Gets the messages of one subscription. `bounds` is a range of encoded keys."""

    def __init__(self, bounds, checkpoint_ts):
        self.bounds, self.checkpoint_ts = bounds, checkpoint_ts
        self.resolved_ts = 0
        self.is_initialized = False
        self.error = None
        self.versions = {}
        self.kinds = set()
        self._prewrites = {}
        self._early_commits = []

    def take(self, message):
        assert self.error is None, "nothing follows an error"
        if message.HasField("resolved_ts"):
            assert self.is_initialized
            assert message.resolved_ts.ts >= self.resolved_ts
            self.resolved_ts = message.resolved_ts.ts
        for event in message.events:
            if event.HasField("error"):
                self.error = event.error.ListFields()[0][0].name
            for row in event.entries.entries:
                self._take_row(row)

    def _take_row(self, row):
        self.kinds.add(Event.LogType.Name(row.type))
        if row.type == Event.INITIALIZED:
            self.is_initialized = True
            for early in self._early_commits:
                self._take_row(early)
            return
        assert self.bounds.contains(memcomparable.encode(row.key))
        if row.type == Event.PREWRITE:
            self._prewrites[row.key, row.start_ts] = row
        elif row.type == Event.COMMIT and not self.is_initialized:
            self._early_commits.append(row)
        elif row.type in (Event.COMMIT, Event.COMMITTED):
            assert row.commit_ts > self.resolved_ts, "a version came after a resolved timestamp that covers it"
            full = row if row.type == Event.COMMITTED else self._prewrites.pop((row.key, row.start_ts))
            name = memcomparable.encode(row.key), row.commit_ts
            assert name not in self.versions, "a version came twice"
            self.versions[name] = full.value if full.op_type == Event.Row.PUT else None, full.old_value

    def check(self, stored):
        """Every version that was sent is in the store, and every version up to the resolved timestamp was sent."""
        assert self.versions == {name: stored.get(name) for name in self.versions}
        promised = {
            (key, ts) for key, ts in stored if self.bounds.contains(key) and self.checkpoint_ts < ts <= self.resolved_ts
        }
        assert not promised - self.versions.keys(), "a resolved timestamp covers versions that were not sent"
