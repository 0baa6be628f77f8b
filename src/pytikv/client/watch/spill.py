"""Sorts a backlog that is larger than the buffer, in a temporary file.

A scan sends its versions in key order, so any of them may be the next in commit order. Each full buffer is sorted and
written in small *blocks*. The blocks are read back in the order of their first versions.

A committed version stays true when its subscription fails, so nothing is ever removed early. The next scan may repeat
it, and repeated versions are dropped when they are delivered.

The last quarter of the file is the *reserve*. It takes only the next commit, so a backlog cannot keep that out.
"""

import heapq
import io
import logging
import marshal
import tempfile
from collections.abc import Iterator
from typing import IO, Final, NamedTuple

from pytikv.client.watch.matcher import Version, size_of
from pytikv.errors import WatchBroken

Position = tuple[int] | tuple[int, int, bytes]
"""The first fields of a version. It sorts before that version."""

BUFFERS_IN_FILE: Final = 256
BUFFERS_IN_COMMIT: Final = 8
"""An ordered watch reads a commit back whole. The default buffer must cover 100 MiB of writes and their old values."""
_BLOCKS_IN_BUFFER: Final = 1024
"""Reading needs memory for one block of each buffer that was written."""

logger: Final = logging.getLogger("pytikv")


class _Block(NamedTuple):
    first_ts: int
    first_start_ts: int
    first_key: bytes
    offset: int
    length: int


def _blocks_of(versions: list[Version], block_bytes: int) -> Iterator[list[Version]]:
    low = size = 0
    for place, version in enumerate(versions):
        size += version[6]
        if size > block_bytes and place > low:
            yield versions[low:place]
            low, size = place, version[6]
    yield versions[low:]


class Spill:
    """The versions of one watch that wait on disk. `limit`: the size of its buffer; with 0, nothing is accepted."""

    def __init__(self, limit: int, *, ordered: bool = False) -> None:
        self.commit_limit = limit * BUFFERS_IN_COMMIT if ordered else limit
        """The bytes of the largest commit that is read back whole."""
        self.last_ts = 0
        """The highest commit timestamp that waits here, or 0 if nothing does."""
        self.oversized_ts = 0
        """The next commit timestamp, if its versions were found to exceed `commit_limit`."""
        self._limit = limit
        self._room = limit * BUFFERS_IN_FILE
        self._reserve = self._room // 4
        self._reserved_ts = self._reserved_offset = 0
        """The commit that has the reserve, and where that begins in the file."""
        self._has_failed = False
        self._file: IO[bytes] | None = None
        self._blocks: list[_Block] = []
        """A heap of the blocks that were not read yet."""
        self._loaded: list[Version] = []

    def add(self, versions: list[Version]) -> bool:
        """Store one or more versions. Return False if the file is full or cannot be written."""
        return self._room > self._reserve and self._store(versions)

    def add_next(self, versions: list[Version], ts: int) -> bool:
        """Like `add` after that has failed, for versions of the commit `ts`. All earlier commits were taken."""
        if self._file is None or self._has_failed:
            return False
        if ts > self._reserved_ts:
            if self._reserved_ts:
                self._file.truncate(self._reserved_offset)
            self._reserved_ts, self._reserved_offset, self._room = ts, self._file.seek(0, io.SEEK_END), self._reserve
        return self._room > 0 and self._store(versions)

    def _store(self, versions: list[Version]) -> bool:
        versions.sort()
        try:
            blocks = [self._write(block) for block in _blocks_of(versions, self._limit // _BLOCKS_IN_BUFFER)]
        except OSError as error:
            logger.warning(
                "a watch could not use its temporary file, so it catches up slowly, in several passes: %s", error
            )
            self._room, self._has_failed = 0, True
            return False
        for block in blocks:
            heapq.heappush(self._blocks, block)
        self._room -= size_of(versions)
        self.last_ts = max(self.last_ts, versions[-1][0])
        return True

    def _write(self, versions: list[Version]) -> _Block:
        if self._file is None:
            self._file = tempfile.TemporaryFile(buffering=0, prefix="pytikv-watch-")  # noqa: SIM115 (see `clear`)
        data = marshal.dumps(versions)
        offset = self._file.seek(0, io.SEEK_END)
        if self._file.write(data) != len(data):
            raise OSError("the disk is full")
        return _Block(*versions[0][:3], offset, len(data))

    def take(self, ts: int, room: int) -> tuple[int, list[Version]]:
        """Return a timestamp up to `ts`, and all versions up to there. They take about `room` bytes.

        This stops before an oversized commit.
        """
        blocks = self._blocks
        while room > 0 and blocks and (first_ts := blocks[0].first_ts) <= ts and first_ts != self.oversized_ts:
            if (versions := self._read_commit(first_ts)) is None:
                self.oversized_ts = first_ts
                break
            self._loaded += versions
            room -= size_of(versions)
        if blocks:
            ts = min(ts, blocks[0].first_ts - 1)
        passed = [version for version in self._loaded if version[0] <= ts]
        self._loaded = [version for version in self._loaded if version[0] > ts]
        if ts >= self.last_ts:
            self.clear()
        return ts, passed

    def take_portion(self, room: int) -> tuple[Position, list[Version]]:
        """Return a position in the oversized commit, and all versions below it. They take about `room` bytes."""
        blocks, ts = self._blocks, self.oversized_ts
        while room > 0 and blocks and blocks[0].first_ts == ts:
            versions = self._read(heapq.heappop(blocks))
            self._loaded += versions
            room -= size_of(versions)
        end: Position = blocks[0][:3] if blocks and blocks[0].first_ts == ts else (ts + 1,)
        passed = [version for version in self._loaded if version < end]
        self._loaded = [version for version in self._loaded if version >= end]
        return end, passed

    def _read_commit(self, ts: int) -> list[Version] | None:
        """Remove and read all blocks that begin at `ts`. Leave them and return None if that commit is too large."""
        blocks, taken = self._blocks, []
        versions: list[Version] = []
        keys: set[bytes] = set()
        size = 0
        while blocks and blocks[0].first_ts == ts and size <= self.commit_limit:
            taken.append(heapq.heappop(blocks))
            for version in self._read(taken[-1]):
                if version[0] == ts:
                    if version[2] in keys:
                        continue
                    keys.add(version[2])
                    size += version[6]
                versions.append(version)
        if size <= self.commit_limit:
            return versions
        for block in taken:
            heapq.heappush(blocks, block)
        return None

    def _read(self, block: _Block) -> list[Version]:
        assert self._file is not None
        try:
            self._file.seek(block.offset)
            versions: list[Version] = marshal.loads(self._file.read(block.length))
        except (OSError, EOFError) as error:
            raise WatchBroken(f"the temporary file of the watch cannot be read: {error}") from None
        return versions

    def too_large(self, commit_ts: int) -> WatchBroken:
        """Return the error for a commit that cannot be stored here, or cannot be read back whole."""
        if commit_ts == self.oversized_ts:
            reason = f"take more than {self.commit_limit} bytes. Raise buffer_bytes, or pass ordered=False"
        elif self._has_failed:
            reason = f"take more than {self._limit} bytes. Raise buffer_bytes, or make room for a temporary file"
        else:
            room = self._limit * BUFFERS_IN_FILE
            reason = f"do not fit into the temporary file, which may take {room} bytes. Raise buffer_bytes"
        return WatchBroken(
            f"a transaction is too large for the watch: the changes that were committed at {commit_ts} {reason}"
        )

    def clear(self) -> None:
        """Forget all versions and delete the file."""
        file, self._file = self._file, None
        self._blocks, self._loaded = [], []
        self.last_ts, self.oversized_ts, self._room = 0, 0, self._limit * BUFFERS_IN_FILE
        self._reserved_ts, self._has_failed = 0, False
        if file is not None:
            file.close()
