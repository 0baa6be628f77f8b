"""The files of a log: the commits after a backup's timestamp. `docs/reference/backup-format.md` has the format.

Each *run* of a follower writes its own numbered *segments*, and its own *head*, which lists the runs that make up the
log. So a run that was replaced and wakes up late does no harm, even where the file system has no conditional writes.

A *bundle* takes the place of consecutive segments of one run. It holds them as they are, so making one needs no secret.
Its name says which ones it holds, so it serves every head that lists them.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Final, NamedTuple

import msgspec

from pytikv.backup.format import manifests
from pytikv.backup.format.parts import Cipher, Count, compress, decompress
from pytikv.backup.markers import MARKER_PREFIX

HEAD_NAME: Final = re.compile(r"log-(?P<run>[0-9a-f]{12})\.json\Z")
_FILE_NAME: Final = re.compile(
    r"log-(?P<run>[0-9a-f]{12})-(?P<first>[0-9]{9})(?:_(?P<last>[0-9]{9}))?-(?P<position>[0-9]{1,19})"
    r"-(?P<hash>[0-9a-f]{16})(?:-(?P<size>[0-9]{1,9}))?\.(?:zst|zst\.age|bundle)\Z"
)
_IN_BUNDLE: Final = re.compile(
    rb"(?P<name>log-[-_0-9a-f]{40,90}\.zst(?:\.age)?)(?P<length>\xc4.|\xc5..|\xc6....)", re.DOTALL
)
"""The name of a segment in a bundle, and MessagePack's header of the byte string that follows it."""

Write = tuple[int, bytes, bytes | None]
"""A commit timestamp, a key, and its new value. None: the key was deleted."""
Packed = tuple[str, bytes]
"""The name and the contents of a segment or a bundle."""


class Head(msgspec.Struct, frozen=True):
    """The log has all commits up to `position`. `runs` has each run's name and the number of its segments."""

    backup: str
    position: manifests.Ts
    runs: list[tuple[Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{12}$")], Count]]
    is_stopped: bool = False
    ended: str = ""
    """Why no follower can continue."""
    last_commit: Count = 0
    """The timestamp of the newest change, or 0 if that is not known."""
    before_restore: Count = 0
    """If a restore or copy into the source was unfinished at `position`: a moment before it began. Otherwise 0."""


class Extent(NamedTuple):
    """The segments `first` to `last` of a run, and the file that holds them, if there is one.

    With them, the log has all commits up to `position`, and perhaps a portion of the next.
    """

    run: str
    first: int
    last: int
    position: int
    file: str = ""
    size: int = 0

    @property
    def stem(self) -> str:
        """The name of a file with these segments, up to its hash."""
        last = f"_{self.last:09}" if self.last != self.first else ""
        return f"log-{self.run}-{self.first:09}{last}-{self.position}"

    @property
    def is_bundle(self) -> bool:
        """Whether the file is a bundle."""
        return self.file.endswith(".bundle")


class _Content(msgspec.Struct):
    backup: str
    name: str
    changes: list[Write]


_CONTENT: Final = msgspec.msgpack.Decoder(_Content)
_BUNDLE: Final = msgspec.msgpack.Decoder(list[Packed])


def head_name(run: str) -> str:
    """Return the name of a run's head."""
    return f"log-{run}.json"


def encode_head(head: Head) -> bytes:
    """Return the contents of a head's file."""
    return manifests.wrap(head, manifests.LOG_FORMAT)


def is_log_file(name: str) -> bool:
    """Return whether a follower writes files with this name."""
    return bool(_FILE_NAME.match(name) or HEAD_NAME.match(name))


def has_log(names: Iterable[str]) -> bool:
    """Return whether there is a file of a log among `names`."""
    return any(map(is_log_file, names))


def extent_of(name: str, size: int) -> Extent | None:
    """Return what a file holds according to its name, or None if it is neither a segment nor a bundle."""
    if (match := _FILE_NAME.match(name)) is None:
        return None
    first = int(match["first"])
    return Extent(match["run"], first, int(match["last"] or first), int(match["position"]), name, size)


def states_size(extent: Extent) -> bool:
    """Return whether the name of a file has its size, as it does from format 3 on."""
    return _field(extent.file, "size") is not None


def size_problem(extent: Extent) -> str | None:
    """Return what the size of a file shows to be wrong with it. The names of earlier releases state no size."""
    stated = _field(extent.file, "size")
    if stated and int(stated) != extent.size:
        return f"it has {extent.size:,} bytes instead of {int(stated):,}"
    return None if extent.size else "it is empty"


def check_hash(name: str, data: bytes) -> None:
    """Raise ValueError unless the contents of a file fit its name."""
    if _field(name, "hash") != _hash(data):
        raise ValueError("its SHA-256 is wrong")


def _field(name: str, field: str) -> str | None:
    match = _FILE_NAME.match(name)
    return None if match is None else match[field]


def _hash(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]


def _named(extent: Extent, data: bytes, suffix: str) -> Packed:
    return f"{extent.stem}-{_hash(data)}-{len(data)}.{suffix}", data


def pack(backup_id: str, extent: Extent, changes: list[Write], encrypt: Cipher | None) -> Packed:
    """Return a segment. Inside a bundle, it may stand for several."""
    data = compress([msgspec.msgpack.encode(_Content(backup_id, extent.stem, changes))])
    if encrypt is None:
        return _named(extent, data, "zst")
    return _named(extent, encrypt(data), "zst.age")


def unpack(backup_id: str, extent: Extent, data: bytes, decrypt: Cipher | None) -> list[Write]:
    """Return the changes of a segment. Raises ValueError with the reason."""
    content = _CONTENT.decode(decompress(data if decrypt is None else decrypt(data)))
    if (content.backup, content.name) != (backup_id, extent.stem):
        raise ValueError("it belongs to another backup, or to another place in the log")
    if any(key.startswith(MARKER_PREFIX) for _, key, _ in content.changes):
        raise ValueError("it holds a reserved key")
    return content.changes


def joined(extents: Sequence[Extent]) -> Extent:
    """Return the extent of consecutive ones."""
    return Extent(extents[0].run, extents[0].first, extents[-1].last, extents[-1].position)


def bundle(extent: Extent, segments: list[Packed]) -> Packed:
    """Return a bundle."""
    return _named(extent, msgspec.msgpack.encode(segments), "bundle")


def segments_in(file: Extent, data: bytes) -> list[Packed]:
    """Return the segments in a file, whose hashes are not checked yet. Raises ValueError with the reason."""
    return _BUNDLE.decode(data) if file.is_bundle else [(file.file, data)]


def sound_segments(data: bytes) -> Iterator[Packed]:
    """Search what is left of a bundle for the segments whose hashes are right."""
    at = 0
    while match := _IN_BUNDLE.search(data, at):
        name = match["name"].decode()
        end = match.end() + int.from_bytes(match["length"][1:])
        content = data[match.end() : end]
        if _field(name, "hash") == _hash(content):
            yield name, content
            at = end
        else:
            # The length may be wrong too, so the next segment can begin anywhere.
            at = match.end("name")
