"""The log of a backup: the commits after its timestamp. `docs/reference/backup.md` describes the format.

Each *run* of a follower writes its own numbered *segments*, and its own *head*, which lists the runs that make up the
log. No run writes a file of another run. So a run that was replaced and wakes up late does no harm, even where the file
system has no conditional writes. The head that reaches furthest counts.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Final, NamedTuple

import msgspec

from pytikv.backup import manifests
from pytikv.backup.errors import BackupDamaged
from pytikv.backup.folders import Folder
from pytikv.backup.markers import MARKER_PREFIX
from pytikv.backup.parts import MAX_PART_BYTES, Cipher, Count, compress, decompress
from pytikv.backup.steps import Write

HEAD_NAME: Final = re.compile(r"log-[0-9a-f]{12}\.json\Z")
SEGMENT_NAME: Final = re.compile(r"(log-[0-9a-f]{12}-[0-9]{9})-([0-9]{1,19})-([0-9a-f]{16})\.zst(\.age)?\Z")
"""The groups are the stem, the position and the hash."""

_ATTEMPTS: Final = 3


class Head(msgspec.Struct, frozen=True):
    """The log has all commits up to `position`. `runs` has each run's name and the number of its segments."""

    backup: str
    position: manifests.Ts
    runs: list[tuple[Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{12}$")], Count]]
    is_stopped: bool = False
    ended: str = ""
    """Why no follower can continue."""


class Segment(NamedTuple):
    """A file of the log. With it, the log has all commits up to `position`, and perhaps a portion of the next."""

    file: str
    position: int


class _Content(msgspec.Struct):
    backup: str
    name: str
    changes: list[Write]


def stem(run: str, number: int) -> str:
    """Return the beginning of a segment's name."""
    return f"log-{run}-{number:09}"


def pack(backup_id: str, name: str, changes: list[Write], encrypt: Cipher | None) -> tuple[str, bytes]:
    """Return the file name and the contents of a segment. `name` is its stem and its position."""
    data = compress([msgspec.msgpack.encode(_Content(backup_id, name, changes))])
    if encrypt is not None:
        data = encrypt(data)
    return f"{name}-{_hash(data)}.zst{'.age' if encrypt else ''}", data


def _hash(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]


def has_log(names: Iterable[str]) -> bool:
    """Return whether there is a file of a log among `names`."""
    return any(map(is_log_file, names))


def is_log_file(name: str) -> bool:
    """Return whether a follower writes files with this name."""
    return bool(SEGMENT_NAME.match(name) or HEAD_NAME.match(name))


class Log:
    """The log in a folder that has the files `sizes`, while a follower may be writing. Raises BackupDamaged.

    `segments` ends before the first one that is missing, and `end` is the last moment that they cover.
    """

    def __init__(self, folder: Folder, sizes: Mapping[str, int], backup_id: str, start: int) -> None:
        self._folder = folder
        self._id = backup_id
        self.start = start
        self.head = self._read_head(sizes)
        self._find_segments(sizes)
        if self.missing:
            # The head may be newer than the listing.
            self._find_segments(folder.files())

    def _read_head(self, names: Iterable[str]) -> Head:
        for _ in range(_ATTEMPTS - 1):
            try:
                return self._furthest_head(names)
            except BackupDamaged:
                # A new run deletes the heads of earlier runs.
                names = self._folder.files()
        return self._furthest_head(names)

    def _furthest_head(self, names: Iterable[str]) -> Head:
        heads = []
        for name in filter(HEAD_NAME.match, names):
            where = self._folder.path(name)
            heads.append(manifests.decode_as(Head, self._folder.read(name, MAX_PART_BYTES), where))
            if heads[-1].backup != self._id:
                raise BackupDamaged(f"{where} is damaged: it belongs to another backup")
        if not heads:
            raise BackupDamaged(f"{self._folder.path('log-*.json')} is missing, which lists the segments of the log")
        return max(heads, key=lambda head: (head.position, bool(head.ended), head.is_stopped))

    def _find_segments(self, sizes: Mapping[str, int]) -> None:
        found = {match[1]: Segment(match[0], int(match[2])) for match in map(SEGMENT_NAME.match, sizes) if match}
        self.segments: list[Segment] = []
        self.missing = ""
        self.end: int = self.head.position
        for name in (stem(run, number) for run, count in self.head.runs for number in range(count)):
            if name not in found:
                self.missing = f"{self._folder.path(name)}-*, a segment of the log, is missing"
                self.end = self.segments[-1].position if self.segments else self.start
                break
            self.segments.append(found[name])

    def up_to(self, ts: int) -> Iterator[Segment]:
        """Iterate over the segments that are needed for a moment."""
        position = self.start
        for segment in self.segments:
            if position >= ts:
                return
            yield segment
            position = segment.position

    def check_hash(self, segment: Segment) -> bytes:
        """Return the contents of a segment's file. Raises BackupDamaged."""
        data = self._folder.read(segment.file, MAX_PART_BYTES)
        if not segment.file.partition(".")[0].endswith(_hash(data)):
            raise BackupDamaged(f"{self._folder.path(segment.file)} is damaged: its SHA-256 is wrong")
        return data

    def read(self, segment: Segment, decrypt: Cipher | None) -> list[Write]:
        """Check a segment, and return its changes. Raises BackupDamaged."""
        data = self.check_hash(segment)
        try:
            content = msgspec.msgpack.decode(decompress(decrypt(data) if decrypt else data), type=_Content)
            if (content.backup, content.name) != (self._id, segment.file.rpartition("-")[0]):
                raise ValueError("it belongs to another backup, or to another place in the log")
            if any(key.startswith(MARKER_PREFIX) for _, key, _ in content.changes):
                raise ValueError("it holds a reserved key")
        except (ValueError, RecursionError) as error:
            raise BackupDamaged(f"{self._folder.path(segment.file)} is damaged: {error}") from None
        return content.changes
