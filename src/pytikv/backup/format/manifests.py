"""The two JSON files of a backup: the plan, which is written first, and the manifest, which is written last.

Both contain keys. So an encrypted backup has a `Label` in place of its plan, and an `Outline` around its manifest.
"""

from __future__ import annotations

import functools
import hashlib
import re
from collections.abc import Sequence
from typing import Annotated, Final, TypeVar

import msgspec

from pytikv.backup.errors import BackupError
from pytikv.backup.format.parts import BackupPart, Count, PartName, PartSize, as_damage
from pytikv.backup.spans import Kind, Span

FORMAT: Final = 1
ENCRYPTED_FORMAT: Final = 2
"""Only encrypted backups have it, so that all others stay readable for versions that know only format 1."""
LOG_FORMAT: Final = 3
"""Only the heads of logs have it. Versions that would take merged segments for missing ones ask for an upgrade."""
PAGED_FORMAT: Final = 4
"""Only the manifests of large backups have it; see `folder/documents.py`."""
PAGE_NAME: Final = re.compile(r"manifest-[0-9]{6,12}-[0-9a-f]{16}\.json\Z")
PLAN: Final = "backup-plan.json"
MANIFEST: Final = "manifest.json"
LEDGER: Final = "backup-job.json"
ORDERS: Final = "backup-orders.json"
VOLUME_LEDGER: Final = re.compile(r"backup-job-[0-9]{6}\.json")
"""Only an unfinished backup needs these three; see `folder/ledger.py`."""
MAX_MANIFEST_BYTES: Final = 256 << 20
"""The limit of each JSON file."""

Ts = Annotated[int, msgspec.Meta(ge=1, le=(1 << 63) - 1)]


class NewerFormat(BackupError):
    """A file has a format that this version does not know."""

    code = "BackupError"


class TooLarge(BackupError):
    """A document does not fit into one file."""

    code = "BackupError"


class Origin(msgspec.Struct, frozen=True, omit_defaults=True):
    """The store that was read. `url` has no options, and so no secrets. `cf` is empty for the default family."""

    url: str
    cluster_id: int
    keyspace: str | None
    api_version: int
    cf: str = ""

    @property
    def identity(self) -> str:
        """The same for all URLs of one keyspace and column family."""
        return f"{self.cluster_id}/{self.keyspace or 'DEFAULT'}" + (f"?cf={self.cf}" if self.cf else "")


class Heading(msgspec.Struct, frozen=True):
    """Which backup this is: what a plan and a label both begin with."""

    id: str
    pytikv: str
    started: str
    origin: Origin
    ts: Ts | None


class BackupPlan(Heading, frozen=True):
    """What a backup holds. `spans` has one entry for each kind, and `regions` divides them as the store did."""

    spans: Annotated[list[Span], msgspec.Meta(min_length=1, max_length=2)]
    regions: list[Span]
    # Only a backup of a chosen moment stores this: what tells its GC barrier from others at that moment.
    barrier: str | msgspec.UnsetType = msgspec.UNSET


class Manifest(msgspec.Struct, frozen=True):
    """A complete backup. The parts are in key order within each kind. No two runs have the same `finished`."""

    plan: BackupPlan
    parts: Sequence[BackupPart]
    finished: str = ""

    def gaps(self) -> list[str]:
        """Describe each place where the parts do not cover the plan exactly once."""
        found = []
        rest: dict[str, Span | None] = {span.kind: span for span in self.plan.spans}
        for part in self.parts:
            span, due = part.span, rest.get(part.span.kind)
            if due is None or due.overlap(span) != span:
                found.append(f"{part.file} overlaps another part or lies outside the backup's range")
                continue
            if span.start != due.start:
                found.append(f"no part holds {Span(due.kind, due.start, span.start)}")
            rest[span.kind] = due.after(span.end)
        return found + [f"no part holds {span}" for span in rest.values() if span is not None]


class Label(Heading, frozen=True):
    """What a plan says, without any key. `bounds` is empty for a whole keyspace, and otherwise a hash of the range."""

    kinds: list[Kind]
    bounds: str
    recipients: list[str]


class File(msgspec.Struct, frozen=True):
    """What a manifest says about a part, without any key."""

    file: PartName
    size: PartSize
    sha256: str
    pairs: Count
    payload: Count


class Outline(msgspec.Struct, frozen=True):
    """What a manifest says, without any key. In an encrypted backup, `sealed` is the manifest as an age file."""

    label: Label
    files: Sequence[File]
    finished: str
    sealed: bytes = b""


class Page(msgspec.Struct, frozen=True):
    """A file with the manifest of so many `parts`."""

    file: Annotated[str, msgspec.Meta(pattern="^" + PAGE_NAME.pattern)]
    size: Annotated[int, msgspec.Meta(ge=0, le=MAX_MANIFEST_BYTES)]
    sha256: str
    parts: Annotated[int, msgspec.Meta(ge=1, le=MAX_MANIFEST_BYTES)]


class PageList(msgspec.Struct, frozen=True):
    """What a large backup has in place of its manifest. It contains no key."""

    label: Label
    pages: Annotated[list[Page], msgspec.Meta(min_length=1)]
    finished: str


def is_encrypted(found: Manifest | Outline | PageList) -> bool:
    """Tell whether the file `MANIFEST` is that of an encrypted backup."""
    return bool(found.label.recipients) if isinstance(found, PageList) else isinstance(found, Outline)


def label(plan: BackupPlan, recipients: list[str]) -> Label:
    """Return the label of a plan."""
    kinds: list[Kind] = [span.kind for span in plan.spans]
    bounds = bounds_of(plan.spans[0], plan.origin)
    return Label(plan.id, plan.pytikv, plan.started, plan.origin, plan.ts, kinds, bounds, recipients)


def bounds_of(span: Span, origin: Origin) -> str:
    """Return the `bounds` of a label."""
    if span.start or span.end:
        return _hash_bounds(span.start, span.end, origin.identity)
    return ""


@functools.lru_cache(64)
def _hash_bounds(start: bytes, end: bytes, salt: str) -> str:
    # A slow hash, because the bounds of a range are often short.
    return hashlib.scrypt(msgspec.json.encode([start, end]), salt=salt.encode(), n=1 << 14, r=8, p=1, dklen=16).hex()


def outline(manifest: Manifest | Outline, recipients: list[str] | None = None) -> Outline:
    """Return the outline of a manifest."""
    if isinstance(manifest, Outline):
        return manifest
    files = [File(part.file, part.size, part.sha256, part.pairs, part.payload) for part in manifest.parts]
    return Outline(label(manifest.plan, recipients or []), files, manifest.finished)


class _Version(msgspec.Struct):
    format: int


class _Envelope(_Version):
    sha256: str
    content: msgspec.Raw


def encode(document: BackupPlan | Manifest | Label | Outline) -> bytes:
    """Return the contents of the file."""
    return wrap(document, ENCRYPTED_FORMAT if isinstance(document, (Label, Outline)) else FORMAT)


def wrap(document: msgspec.Struct, version: int) -> bytes:
    """Return a document with its format and its hash."""
    content = msgspec.json.encode(document)
    data = msgspec.json.encode(_Envelope(version, hashlib.sha256(content).hexdigest(), msgspec.Raw(content)))
    if len(data) >= MAX_MANIFEST_BYTES:
        raise TooLarge(f"a file of the backup would list too many parts or regions for {MAX_MANIFEST_BYTES:,} bytes")
    return data + b"\n"


def decode_manifest(data: bytes, where: str) -> Manifest | Outline:
    """Like `decode_plan`, for a manifest."""
    return _decode(data, Manifest, Outline, where)


def decode_manifest_or_pages(data: bytes, where: str) -> Manifest | Outline | PageList:
    """Like `decode_plan`, for the file `MANIFEST`."""
    with as_damage(where):
        version = msgspec.json.decode(data, type=_Version).format
    if version < PAGED_FORMAT:
        return decode_manifest(data, where)
    return _decode(data, PageList, PageList, where, PAGED_FORMAT)


def decode_plan(data: bytes, where: str) -> BackupPlan | Label:
    """Read the contents of the file `where`. Raises BackupDamaged, and BackupError for a newer format."""
    return _decode(data, BackupPlan, Label, where)


PlainT = TypeVar("PlainT")
EncryptedT = TypeVar("EncryptedT")


def decode_head(kind: type[PlainT], data: bytes, where: str) -> PlainT:
    """Like `decode_plan`, for the head of a log or a ledger, which are never encrypted."""
    return _decode(data, kind, kind, where, LOG_FORMAT)


def _decode(
    data: bytes, plain: type[PlainT], encrypted: type[EncryptedT], where: str, newest: int = ENCRYPTED_FORMAT
) -> PlainT | EncryptedT:
    with as_damage(where):
        version = msgspec.json.decode(data, type=_Version).format
        if version > newest:
            raise NewerFormat(
                f"{where} has format {version}, but this pytikv reads formats up to {newest}: upgrade pytikv"
            )
        envelope = msgspec.json.decode(data, type=_Envelope)
        if version < FORMAT:
            raise ValueError(f"there is no format {version}")
        if hashlib.sha256(envelope.content).hexdigest() != envelope.sha256:
            raise ValueError("its SHA-256 is wrong")
        if version == FORMAT:
            return msgspec.json.decode(envelope.content, type=plain)
        return msgspec.json.decode(envelope.content, type=encrypted)
