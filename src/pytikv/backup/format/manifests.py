"""The two JSON files of a backup: the plan, which is written first, and the manifest, which is written last.

Both contain keys. So an encrypted backup has a `Label` in place of its plan, and an `Outline` around its manifest.
"""

import functools
import hashlib
import re
from collections.abc import Sequence
from typing import Annotated, Final

import msgspec

from pytikv.backup.errors import BackupError
from pytikv.backup.format.parts import BackupPart, Count, PartName, PartSize, as_damage
from pytikv.backup.spans import Kind, Span

FORMAT: Final = 1
ENCRYPTED_FORMAT: Final = 2
"""Used only for encrypted backups, so that releases that know only format 1 can still read the others."""
LOG_FORMAT: Final = 3
"""Used only for log heads, so that older releases ask for an upgrade and do not report bundles as gaps."""
PAGED_FORMAT: Final = 4
"""Used only for manifests that are split into pages; see `folder/documents.py`."""
PAGE_NAME: Final = re.compile(r"manifest-[0-9]{6,12}-[0-9a-f]{16}\.json\Z")
PLAN: Final = "backup-plan.json"
MANIFEST: Final = "manifest.json"
LEDGER: Final = "backup-job.json"
CONTROL_FILE: Final = "backup-orders.json"
VOLUME_LEDGER: Final = re.compile(r"backup-job-[0-9]{6}\.json")
"""The files that track the progress of an unfinished backup; see `folder/ledger.py`."""
MAX_MANIFEST_BYTES: Final = 256 << 20
"""The maximum size of each JSON file."""

Ts = Annotated[int, msgspec.Meta(ge=1, le=(1 << 63) - 1)]


class NewerFormat(BackupError):
    """A file has a format that this version does not know."""

    code = "BackupError"


class TooLarge(BackupError):
    """A plan or manifest would exceed `MAX_MANIFEST_BYTES`."""

    code = "BackupError"


class Origin(msgspec.Struct, frozen=True, omit_defaults=True):
    """The source database of a backup. `url` has no options or secrets. `cf` is empty for the default family."""

    url: str
    cluster_id: int
    keyspace: str | None
    api_version: int
    cf: str = ""

    @property
    def identity(self) -> str:
        """A string that identifies the cluster, keyspace and column family, whichever URL was used."""
        return f"{self.cluster_id}/{self.keyspace or 'DEFAULT'}" + (f"?cf={self.cf}" if self.cf else "")


class Heading(msgspec.Struct, frozen=True):
    """The fields that identify a backup. `BackupPlan` and `Label` share them."""

    id: str
    pytikv: str
    started: str
    origin: Origin
    ts: Ts | None


class BackupPlan(Heading, frozen=True):
    """The key ranges to back up. `spans` has one for each kind, and `regions` splits them by region."""

    spans: Annotated[list[Span], msgspec.Meta(min_length=1, max_length=2)]
    regions: list[Span]
    # Stored only by a backup with `at`: an id that distinguishes its GC barrier from others at the same timestamp.
    barrier: str | msgspec.UnsetType = msgspec.UNSET


class Manifest(msgspec.Struct, frozen=True):
    """The list of all parts of a complete backup, in key order within each kind. `finished` is unique to the run."""

    plan: BackupPlan
    parts: Sequence[BackupPart]
    finished: str = ""

    def gaps(self) -> list[str]:
        """Return a message for each gap or overlap in the parts' coverage of the planned key ranges."""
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
    """A backup plan with all database keys removed, so that it can be stored unencrypted.

    `bounds` is empty for a whole keyspace, and otherwise a hash of the key range.
    """

    kinds: list[Kind]
    bounds: str
    recipients: list[str]


class File(msgspec.Struct, frozen=True):
    """The manifest entry of a part, with all database keys removed."""

    file: PartName
    size: PartSize
    sha256: str
    pairs: Count
    payload: Count


class Outline(msgspec.Struct, frozen=True):
    """A manifest with all database keys removed. In an encrypted backup, `sealed` is the full manifest, encrypted."""

    label: Label
    files: Sequence[File]
    finished: str
    sealed: bytes = b""


class Page(msgspec.Struct, frozen=True):
    """A reference to one file of a paged manifest. `parts` is the number of parts that the file lists."""

    file: Annotated[str, msgspec.Meta(pattern="^" + PAGE_NAME.pattern)]
    size: Annotated[int, msgspec.Meta(ge=0, le=MAX_MANIFEST_BYTES)]
    sha256: str
    parts: Annotated[int, msgspec.Meta(ge=1, le=MAX_MANIFEST_BYTES)]


class PageList(msgspec.Struct, frozen=True):
    """The root of a paged manifest, which a large backup has. It lists the page files, and contains no database key."""

    label: Label
    pages: Annotated[list[Page], msgspec.Meta(min_length=1)]
    finished: str


def is_encrypted(found: Manifest | Outline | PageList) -> bool:
    """Return True if the decoded manifest file `found` belongs to an encrypted backup."""
    return bool(found.label.recipients) if isinstance(found, PageList) else isinstance(found, Outline)


def label(plan: BackupPlan, recipients: list[str]) -> Label:
    """Return the `Label` for `plan`, which omits the database keys."""
    kinds: list[Kind] = [span.kind for span in plan.spans]
    bounds = bounds_of(plan.spans[0], plan.origin)
    return Label(plan.id, plan.pytikv, plan.started, plan.origin, plan.ts, kinds, bounds, recipients)


def bounds_of(span: Span, origin: Origin) -> str:
    """Return the hash of a key range for `Label.bounds`, or an empty string if the range is unbounded."""
    if span.start or span.end:
        return _hash_bounds(span.start, span.end, origin.identity)
    return ""


@functools.lru_cache(64)
def _hash_bounds(start: bytes, end: bytes, salt: str) -> str:
    # The hash is deliberately slow, because short bounds could otherwise be guessed by brute force.
    return hashlib.scrypt(msgspec.json.encode([start, end]), salt=salt.encode(), n=1 << 14, r=8, p=1, dklen=16).hex()


def outline(manifest: Manifest | Outline, recipients: list[str] | None = None) -> Outline:
    """Return the `Outline` for `manifest`, which omits the database keys."""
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
    """Serialize a plan or manifest as the contents of its file."""
    return wrap(document, ENCRYPTED_FORMAT if isinstance(document, (Label, Outline)) else FORMAT)


def wrap(document: msgspec.Struct, version: int) -> bytes:
    """Serialize `document` as JSON, inside an envelope with the format version and a SHA-256. Raises TooLarge."""
    content = msgspec.json.encode(document)
    data = msgspec.json.encode(_Envelope(version, hashlib.sha256(content).hexdigest(), msgspec.Raw(content)))
    if len(data) >= MAX_MANIFEST_BYTES:
        raise TooLarge(
            f"the backup has too many parts or regions for a manifest or plan file of {MAX_MANIFEST_BYTES:,} bytes: "
            "back up smaller key ranges"
        )
    return data + b"\n"


def decode_manifest(data: bytes, where: str) -> Manifest | Outline:
    """Decode an unpaged manifest from the file `where`. Raises the same errors as `decode_plan`."""
    return _decode(data, Manifest, Outline, where)


def decode_manifest_or_pages(data: bytes, where: str) -> Manifest | Outline | PageList:
    """Decode `manifest.json`, which may be the root of a paged manifest. Raises the same errors as `decode_plan`."""
    with as_damage(where):
        version = msgspec.json.decode(data, type=_Version).format
    if version < PAGED_FORMAT:
        return decode_manifest(data, where)
    return _decode(data, PageList, PageList, where, PAGED_FORMAT)


def decode_plan(data: bytes, where: str) -> BackupPlan | Label:
    """Decode a plan file. `where` names it in errors. Raises BackupDamaged, or BackupError for a newer format."""
    return _decode(data, BackupPlan, Label, where)


def decode_head[PlainT](kind: type[PlainT], data: bytes, where: str) -> PlainT:
    """Decode a log head or a ledger as the class `kind`. Raises the same errors as `decode_plan`."""
    return _decode(data, kind, kind, where, LOG_FORMAT)


def _decode[PlainT, EncryptedT](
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
