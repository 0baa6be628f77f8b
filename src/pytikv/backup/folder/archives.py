"""Read a complete backup, optionally with its log applied or with damaged files skipped."""

import contextlib
import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any

from msgspec.structs import replace

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.folder.documents import Paged, find_manifest, read_page, read_plan, size_problem
from pytikv.backup.folder.encryption import Identity
from pytikv.backup.folder.folders import Folder
from pytikv.backup.folder.log_reader import Log
from pytikv.backup.folder.overlays import LastChange, Overlay, SpanChanges, changed_blocks
from pytikv.backup.folder.volumes import FileSizes, files_in_volumes
from pytikv.backup.format import logs, manifests, parts
from pytikv.backup.format.logs import Extent
from pytikv.backup.format.manifests import (
    MANIFEST,
    PLAN,
    BackupPlan,
    Label,
    Manifest,
    NewerFormat,
    Origin,
    Outline,
    Page,
    PageList,
    is_encrypted,
)
from pytikv.backup.format.parts import (
    MAX_PART_BYTES,
    PART_NAME,
    BackupPart,
    Block,
    Cipher,
    as_damage,
    unpack,
)
from pytikv.backup.job import Fetched, Job, logger
from pytikv.backup.moments import show
from pytikv.backup.plan.requests import JOBS, Location
from pytikv.backup.plan.restore_plan import LogFacts
from pytikv.backup.plan.tables import PartIndex, Task
from pytikv.backup.spans import KINDS, Span
from pytikv.client.pages import Pair


class Archive:
    """A complete backup, opened for reading. `identity` is the secret key of an encrypted backup.

    Raises BackupError if the folder holds no complete backup, or if the identity does not decrypt it. After `move_to`,
    reads return the data of a later moment, and the archive must be closed.

    With `skip_damaged`, a damaged manifest, log head or log segment is tolerated. `problems` then names the files, and
    `unknown` says what the result may lack. `is_checked` means that another process has validated the manifest, so its
    pages are read only as needed, and `catalogs` stays empty.
    """

    def __init__(
        self,
        folder: Folder,
        identity: Location | None,
        job: Job,
        *,
        skip_damaged: bool = False,
        is_checked: bool = False,
    ) -> None:
        secret = None if identity is None else Identity(identity)
        self.folder = folder
        self.skip_damaged = skip_damaged
        self.problems: list[str] = []
        self.unknown: list[str] = []
        self._job = job
        self._sizes = folder.files()
        self._lost: dict[BackupPart, str] = {}
        self._decrypt: Cipher | None = None
        self._part_sizes = FileSizes(folder, self._sizes)
        self._paged: Paged[BackupPart] | None = None
        try:
            self.manifest = self._read_manifest(secret)
            self.catalogs = [] if is_checked else _catalogs_in(self.manifest)
        except (BackupDamaged, NewerFormat) as error:
            if not skip_damaged:
                raise
            self.manifest = self._salvage(error, secret)
            self.catalogs = _catalogs_in(self.manifest)
        self.plan = self.manifest.plan
        self.parts = self.manifest.parts
        self.ts: int | None = self.plan.ts
        """The timestamp as of which transactional data is read."""
        self.overlay: Overlay | None = None

    def close(self) -> None:
        """Delete the temporary file in which `move_to` has collected the log's changes."""
        if self.overlay is not None:
            self.overlay.close()

    # --- the log ------------------------------------------------------------------------------------------------------

    @property
    def has_log(self) -> bool:
        """Whether the folder contains log files, even damaged ones."""
        return logs.has_log(self._sizes)

    @cached_property
    def log(self) -> Log | None:
        """The log, if there is one. Raises BackupDamaged."""
        if not self.has_log:
            return None
        return Log(self.folder, self._sizes, self.plan.id, self.plan.ts or 0, may_guess=self.skip_damaged)

    def log_facts(self) -> LogFacts | None:
        """Return the time span and the state of the log, or None if there is no log. Raises BackupDamaged."""
        if (log := self.log) is None:
            return None
        head = log.head
        return LogFacts(
            self.plan.id,
            log.start,
            log.end,
            head.position,
            log.problem,
            head.ended,
            log.head_problem,
            head.before_restore,
        )

    def count_changes(self, segment: Extent, data: bytes) -> int:
        """Decode a log segment to verify it, and return the number of its changes."""
        return len(logs.unpack(self.plan.id, segment, data, self._decrypt))

    def move_to(self, ts: int) -> None:
        """Apply the log up to `ts`, so that later reads return the data as of that moment. Raises BackupDamaged."""
        assert self.log is not None
        self.overlay = overlay = Overlay()

        def add(segment: Extent, data: bytes) -> int:
            return overlay.add(logs.unpack(self.plan.id, segment, data, self._decrypt), ts)

        reading = self.log.read(ts, add, self._job)
        self.ts, self.catalogs = ts, overlay.catalogs(self.catalogs)
        self._job.report.changes = reading.changes
        for after, until, problem in reading.losses:
            if not self.skip_damaged:
                raise BackupDamaged(
                    f"{problem}: replace the file with an intact copy, or restore only up to --to {after}"
                )
            self.problems.append(problem)
            self.unknown.append(
                f"commits after {show(after)} and up to {show(min(until, ts))} may be missing, so some keys may have "
                f"older values than others; --to {reading.losses[0].after} is exact"
            )

    # --- the manifest -------------------------------------------------------------------------------------------------

    def _read_manifest(self, secret: Identity | None) -> Manifest:
        folder, found = self.folder, find_manifest(self.folder, self._sizes)
        if secret is not None and is_encrypted(found):
            self._decrypt = secret.decrypt
        if not isinstance(found, PageList):
            return _unsealed(folder, MANIFEST, found, secret)

        def read(page: Page) -> Manifest:
            return _unsealed(folder, page.file, read_page(folder, found, page), secret)

        self._paged = Paged(found.pages, lambda page: read(page).parts)
        return Manifest(read(found.pages[0]).plan, self._paged, found.finished)

    def _salvage(self, error: BackupError, secret: Identity | None) -> Manifest:
        if any(name.endswith(".age") for name in self._sizes):
            if secret is None:
                raise BackupError(f"{error}, and the parts are encrypted: give the file with the key as --identity")
            self._decrypt = secret.decrypt
        names = [*self._sizes, *dict(files_in_volumes(self.folder, self._sizes))]
        known = () if self._paged is None else self._paged.sound()
        try:
            manifest, self._lost, self.unknown = salvage(self.folder, names, self._decrypt, self._job, known)
        except BackupDamaged as further:
            raise BackupDamaged(f"{error}, and {further}") from None
        logger.warning("%s; the list of parts was rebuilt from the parts themselves", error)
        if self.unknown:
            self.problems.append(str(error))
        return manifest

    # --- the parts ----------------------------------------------------------------------------------------------------

    def refuse_gaps(self) -> None:
        """Raise BackupDamaged unless the parts of the manifest cover its range exactly once."""
        for gap in self.manifest.gaps():
            raise BackupDamaged(f"{self.folder.path(MANIFEST)} is damaged: {gap}")

    def damage(self, part: BackupPart) -> str | None:
        """Return the problem if the listing shows a part to be missing or of the wrong size. It is not read."""
        return self._lost.get(part) or size_problem(self.folder, self._part_sizes, part)

    def has_data(self, span: Span) -> bool:
        """Return True if the backup has keys in `span`. A damaged part counts as having some."""
        parts = list(itertools.islice((part for part in self.parts if part.pairs and part.span.overlaps(span)), 3))
        try:
            # Only the first and the last part can reach beyond the span.
            return len(parts) > 2 or any(block.keys for part in parts for block in self.read(part, span))
        except BackupDamaged:
            return True

    def read(self, part: BackupPart, span: Span, fetched: Fetched | None = None) -> Iterator[Block]:
        """Verify a whole part, then yield its blocks within `span`, with the log applied. Raises BackupDamaged."""
        saved = self._read_saved(part, span, fetched)
        return saved if self.overlay is None else self.overlay.blocks(span, saved)

    def _fetch(self, part: BackupPart, fetched: Fetched | None) -> bytes:
        if fetched is None:
            return self.folder.read(part.file, part.size)
        if part.file not in fetched:
            fetched[part.file] = self.folder.read(part.file, part.size)
        return fetched[part.file]

    def _read_saved(self, part: BackupPart, span: Span, fetched: Fetched | None = None) -> Iterator[Block]:
        """Like `read`, without the changes of the log."""
        if part in self._lost:
            raise BackupDamaged(self._lost[part])
        with as_damage(self.folder.path(part.file)):
            found, blocks = unpack(
                part.file, self._fetch(part, fetched), self.plan.id, self._decrypt, lists_catalogs=False
            )
            if replace(found, catalogs=part.catalogs) != part:
                raise ValueError("it is not what the manifest describes")
        for block in blocks:
            if not block.end or block.end > span.start:
                block = block.within(span)
                yield block
                if block.end == span.end:
                    return


def _catalogs_in(manifest: Manifest) -> list[bytes]:
    return [key for part in manifest.parts for key in part.catalogs]


def _unsealed(folder: Folder, name: str, outline: Manifest | Outline, secret: Identity | None) -> Manifest:
    """Return the manifest that was read from the file `name`, decrypted if necessary. Raises BackupError."""
    if not isinstance(outline, Outline):
        return outline
    recipients, where = outline.label.recipients, folder.path(name)
    advice = (
        f"the backup in {folder} is encrypted to {' and '.join(recipients)}: "
        "give the file with the matching secret key as --identity"
    )
    if secret is None:
        raise BackupError(advice)
    try:
        plain = secret.decrypt(outline.sealed)
    except ValueError:
        raise BackupError(f"the given identity cannot decrypt the manifest; {advice}") from None
    manifest = manifests.decode_manifest(plain, where)
    if isinstance(manifest, Outline) or manifests.outline(manifest, recipients) != replace(outline, sealed=b""):
        raise BackupDamaged(f"{where} is damaged: its unencrypted summary does not match its encrypted contents")
    return manifest


class Source(Archive):
    """An `Archive` as the source of a restore. `skipped` maps each task that was skipped as damaged to the reason."""

    def __init__(
        self, folder: Folder, identity: Location | None, job: Job, *, skip_damaged: bool, is_checked: bool = False
    ) -> None:
        super().__init__(folder, identity, job, skip_damaged=skip_damaged, is_checked=is_checked)
        self._identity = identity
        self.skipped: dict[Task, str] = {}
        self._index = PartIndex(self.parts)
        self._last: tuple[BackupPart, list[Block] | str] | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        return _open_again, (self.folder, self._identity, self.skip_damaged, self.plan.id)

    def divided(self, tasks: Iterable[Task]) -> Iterator[Task]:
        """Split tasks until the log's changes for each one are few enough to be sent to a worker."""
        for task in tasks:
            spans = [task.source] if self.overlay is None else self.overlay.divide(task.source)
            for span in spans:
                yield task._replace(span=task.route.forward(span))

    def share_of(self, task: Task) -> SpanChanges | None:
        """Return the changes of the log that a worker needs for a task, or None if no log is restored."""
        return None if self.overlay is None else SpanChanges(self.overlay, task.source)

    def read_task(
        self, task: Task, fetched: Fetched | None = None, share: Iterable[LastChange] | None = None
    ) -> Iterator[Block]:
        """Yield the blocks that a task writes, with the target's keys. Raises BackupDamaged before the first one.

        A worker does not read the log, and passes its changes as `share`. Those outside the task's span are ignored.
        """
        span = task.source
        if share is None:
            blocks = self.read(task.part, span, fetched)
        else:
            changes = (change for change in share if span.contains(change[0]))
            blocks = changed_blocks(span, self._read_saved(task.part, span, fetched), changes)
        try:
            yield from map(task.route.moved, blocks)
        except BackupDamaged as error:
            if not self.skip_damaged:
                raise
            self.skipped[task] = str(error)

    def read_log(self, task: Task) -> Iterator[Block]:
        """Yield the blocks of a task from the log alone. This is what can be restored if its part is damaged."""
        return map(task.route.moved, () if self.overlay is None else self.overlay.blocks(task.source, ()))

    def scan(self, span: Span) -> Iterator[Pair]:
        """Yield the key-value pairs in a span of the backup. Not thread-safe. Raises BackupDamaged."""
        if self.overlay is None:
            return self._scan_saved(span)
        return self.overlay.pairs(span, self._scan_saved(span))

    def _scan_saved(self, span: Span) -> Iterator[Pair]:
        for part, inside in self._index.parts_in(span):
            for block in self._blocks(part):
                found = block.within(inside)
                yield from zip(found.keys, found.values, strict=True)

    def scan_intact(self, span: Span) -> Iterator[Pair]:
        """Like `scan`, but with `skip_damaged`, yield only the log's pairs for the range of a damaged part."""
        for _, inside in self._index.parts_in(span):
            try:
                yield from self.scan(inside)
            except BackupDamaged:
                if not self.skip_damaged:
                    raise
                if self.overlay is not None:
                    yield from self.overlay.pairs(inside, ())

    def all_catalogs(self) -> Iterator[bytes]:
        """Iterate over the keys of all catalog rows, also those that the manifest does not list. Raises BackupError."""
        parts = (part for part in self.parts if part.span.kind == "txn")
        # Manifests of earlier releases list no catalogs.
        has_lists = any(part.catalogs for part in self.parts)
        saved: list[bytes] = []
        try:
            for part in parts:
                if has_lists and not part.may_have_unlisted:
                    saved += part.catalogs
                else:
                    saved += [key for block in self._blocks(part) for key in block.catalogs()]
        except BackupDamaged as error:
            raise BackupError(f"{error}, so not all tables are known: give the table's prefix with --prefix") from None
        yield from saved if self.overlay is None else self.overlay.catalogs(saved)

    def _blocks(self, part: BackupPart) -> list[Block]:
        # Several look-ups in a row usually concern the same part.
        if self._last is None or self._last[0] != part:
            try:
                self._last = (part, list(self._read_saved(part, part.span)))
            except BackupDamaged as error:
                self._last = (part, str(error))
        if isinstance(self._last[1], str):
            raise BackupDamaged(self._last[1])
        return self._last[1]


def _open_again(folder: Folder, identity: Location | None, skip_damaged: bool, backup_id: str) -> Source:
    """Unpickle a `Source` in a worker. The log is not read, because each task brings the changes that it needs."""
    with contextlib.ExitStack() as undo:
        undo.callback(folder.close)
        source = Source(folder, identity, Job(JOBS, None, None), skip_damaged=skip_damaged, is_checked=not skip_damaged)
        if source.plan.id != backup_id:
            raise BackupError(f"{folder} does not hold the backup that is being restored")
        undo.pop_all()
    return source


# --- salvage ----------------------------------------------------------------------------------------------------------

_Owners = dict[BackupPart, str]
"""Maps parts to the id of the backup that wrote them."""


def salvage(
    folder: Folder, names: Iterable[str], decrypt: Cipher | None, job: Job, known: Iterable[BackupPart] = ()
) -> tuple[Manifest, dict[BackupPart, str], list[str]]:
    """Rebuild a damaged manifest from the folder's parts. The `known` parts, from intact pages, are not read.

    Return the manifest, the reason for each placeholder that stands for a range without an intact part, and what else
    may be missing. Raises BackupDamaged if no part is intact, and BackupError for a newer format.
    """
    try:
        plan: BackupPlan | Label | None = read_plan(folder)
    except BackupDamaged:
        plan = None
    trusted: _Owners = dict.fromkeys(known, plan.id) if plan else {}
    unread = set(filter(PART_NAME.match, names)) - {part.file for part in trusted}
    sound, problems = _read_parts(folder, sorted(unread), decrypt, job)
    sound |= trusted
    if not sound:
        raise BackupDamaged("; ".join([f"{folder} has no intact part either", *problems[:1]]))
    backup_id = plan.id if plan else Counter(sound.values()).most_common(1)[0][0]
    own = sorted((part for part, owner in sound.items() if owner == backup_id), key=lambda part: part.span)
    whole, unknown = _complete_plan(plan, backup_id, own, folder)
    listed, lost = _cover(whole.spans, own, sorted(problems))
    return Manifest(whole, listed), lost, unknown


def _read_parts(folder: Folder, names: list[str], decrypt: Cipher | None, job: Job) -> tuple[_Owners, list[str]]:
    """Return the intact parts, and what is wrong with each of the others."""
    sound: _Owners = {}
    problems: list[str] = []
    step = job.step("reading the backup")

    def examine(name: str) -> None:
        try:
            with as_damage(folder.path(name)):
                data = folder.read(name, MAX_PART_BYTES)
                owner = parts.backup_id_of(data, decrypt)
                part, _ = parts.unpack(name, data, owner, decrypt)
        except BackupDamaged as error:
            problems.append(str(error))
        else:
            sound[part] = owner
            step.advance(part.span.kind, part.pairs, 0)

    step.run(examine, names)
    return sound, problems


def _complete_plan(
    known: BackupPlan | Label | None, backup_id: str, own: Sequence[BackupPart], folder: Folder
) -> tuple[BackupPlan, list[str]]:
    """Return the backup's plan, and what is uncertain about it. A lost or encrypted plan is inferred from the parts."""
    if isinstance(known, BackupPlan):
        return known, []
    # Raw and transactional data of one backup always have the same range.
    start = min((part.span.start for part in own), default=b"")
    ends = [part.span.end for part in own]
    end = max(ends) if ends and all(ends) else b""
    if known is None:
        spans = [Span(kind, start, end) for kind in KINDS if any(part.span.kind == kind for part in own)]
        uncertainty = (
            f"{folder.path(PLAN)} is lost too, so the backup's timestamp is unknown, and so is whether it had further "
            "ranges"
        )
        return BackupPlan(backup_id, "", "", Origin("", 0, None, 0), None, spans, spans), [uncertainty]
    if not known.bounds:
        start = end = b""
    spans = [Span(kind, start, end) for kind in known.kinds]
    plan = BackupPlan(known.id, known.pytikv, known.started, known.origin, known.ts, spans, spans)
    if manifests.bounds_of(spans[0], known.origin) == known.bounds:
        return plan, []
    return plan, [f"the backup had a wider range than {spans[0]}, but its bounds are unknown"]


def _cover(
    spans: Sequence[Span], own: Sequence[BackupPart], problems: Sequence[str]
) -> tuple[list[BackupPart], dict[BackupPart, str]]:
    """Cover `spans` exactly once with parts, using placeholders for gaps. Return all parts, and the placeholders."""
    listed: list[BackupPart] = []
    lost: dict[BackupPart, str] = {}
    for span in spans:
        chosen: list[BackupPart] = []
        for part in own:
            # A resumed backup may have left two parts that begin at the same key.
            is_inside = span.overlap(part.span) == part.span
            if is_inside and not (chosen and chosen[-1].span.overlaps(part.span)):
                chosen.append(part)
        for gap in span.without(part.span for part in chosen):
            chosen.append(BackupPart("", gap, 0, "", 1, 0, 0))
            lost[chosen[-1]] = "; ".join([f"no intact part holds {gap}", *problems[:3]])
        listed += sorted(chosen, key=lambda part: part.span)
    return listed, lost
