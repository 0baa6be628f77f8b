"""The file formats of a log, which holds the commits after a backup's timestamp.

Each *run* of a follower writes its own numbered *segments*, and its own *head*, which lists the runs that make up the
log. So a run that was replaced and wakes up late does no harm, even where the file system has no conditional writes.

A *bundle* is one file that replaces consecutive segments of a run. It contains them unchanged, so bundling needs no
decryption key. Its name gives their numbers, so no head has to be rewritten.

`docs/reference/backup-format.md` has the details.
"""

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
    """The index file of a log. The log is complete up to `position`. `runs` has each run's id and segment count."""

    backup: str
    position: manifests.Ts
    runs: list[tuple[Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{12}$")], Count]]
    is_stopped: bool = False
    ended: str = ""
    """The reason why the log was closed permanently, or empty if a follower can resume it."""
    last_commit: Count = 0
    """The timestamp of the newest change, or 0 if that is not known."""
    before_restore: Count = 0
    """If a restore or copy into the source was unfinished at `position`: a timestamp before it began. Otherwise 0."""


class Extent(NamedTuple):
    """A range of segments, `first` to `last`, of one follower run, and the file that holds them, if any.

    After these segments the log is complete up to `position`. They may also hold some changes of the next commit.
    """

    run: str
    first: int
    last: int
    position: int
    file: str = ""
    size: int = 0

    @property
    def stem(self) -> str:
        """The beginning of the file name for these segments, without the hash, size and extension."""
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
    """Return True if `name` is the file name of a segment, a bundle or a log head."""
    return bool(_FILE_NAME.match(name) or HEAD_NAME.match(name))


def has_log(names: Iterable[str]) -> bool:
    """Return whether there is a file of a log among `names`."""
    return any(map(is_log_file, names))


def extent_of(name: str, size: int) -> Extent | None:
    """Parse the file name of a segment or bundle. Return None for any other name."""
    if (match := _FILE_NAME.match(name)) is None:
        return None
    first = int(match["first"])
    return Extent(match["run"], first, int(match["last"] or first), int(match["position"]), name, size)


def states_size(extent: Extent) -> bool:
    """Return True if the extent's file name includes the file's size, as it does from format 3 on."""
    return _field(extent.file, "size") is not None


def size_problem(extent: Extent) -> str | None:
    """Return an error message if the file is empty, or its size differs from the size in its name, else None."""
    stated = _field(extent.file, "size")
    if stated and int(stated) != extent.size:
        return f"it has {extent.size:,} bytes instead of {int(stated):,}"
    return None if extent.size else "it is empty"


def check_hash(name: str, data: bytes) -> None:
    """Raise ValueError unless `data` has the hash that is part of the file name `name`."""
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
    """Encode `changes` as a segment, and return its file name and contents. `extent` may cover several numbers."""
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
    """Return one extent, without a file, that covers the consecutive `extents`."""
    return Extent(extents[0].run, extents[0].first, extents[-1].last, extents[-1].position)


def bundle(extent: Extent, segments: list[Packed]) -> Packed:
    """Pack `segments` into a bundle, and return its file name and contents."""
    return _named(extent, msgspec.msgpack.encode(segments), "bundle")


def segments_in(file: Extent, data: bytes) -> list[Packed]:
    """Return the segments of a segment or bundle file, without checking their hashes. Raises ValueError."""
    return _BUNDLE.decode(data) if file.is_bundle else [(file.file, data)]


def intact_segments(data: bytes) -> Iterator[Packed]:
    """Salvage a damaged bundle: yield each segment in `data` whose hash is still correct."""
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
