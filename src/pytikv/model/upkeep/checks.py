"""Compare the rows of a table with its ready indexes in both directions, and repair the entries.

The pass over the rows also lists those whose parent is missing (`orphans`). Only the user can decide about them.

Each batch is compared at one snapshot. Before a repair, a problem is checked again in a transaction, since it may be
gone. If two rows need the same unique entry, its current owner keeps it.

The pass over the rows finds the entries that are missing or wrong, and adds the hashes of the correct ones to buckets
(`_EntryChecksums`). The pass over an index subtracts the hashes of all its entries. An entry can be dangling only if
its bucket has a remainder, so only the rows of such entries are read again.

Only a check with a name stores its progress. Otherwise the next check would silently skip rows, although its caller
expects a whole check. That caller can pass on the reported position instead, which never moves past an unrepaired
problem. A resumed check lacks the sums, so it reads the row of each entry.
"""

import contextlib
import dataclasses
import functools
import hashlib
import json
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, write_all
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, WrongType
from pytikv.jobs.checkpoints import Checkpoint
from pytikv.jobs.dispatch import CallProgress
from pytikv.jobs.engine import Job
from pytikv.jobs.errors import JobTakenOver
from pytikv.jobs.fence import FenceLease
from pytikv.jobs.parts import JobPart, totals
from pytikv.model.errors import RowError, SchemaError, UniqueViolation, shown
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.rows.expiry import late_notes, time_of
from pytikv.model.rows.hooks import read_to_write
from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.row import READY, CatalogRow
from pytikv.model.schema.catalog.transitions import SchemaChanged, is_empty, overlapping_indexes, require_own_schema
from pytikv.model.schema.definition.stored_description import fields_digest
from pytikv.model.storage.job_ledgers import label_of, stored_ledger
from pytikv.model.storage.layout import Entry, given_key
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.passes import Inspection, Repair
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Found, OnProgress, Pace, Progress, Spans, behind, repeatable
from pytikv.model.upkeep.entry_owners import EntryOwners
from pytikv.model.upkeep.orphans import orphans_among
from pytikv.model.upkeep.table_job import TableJob
from pytikv.observe.redaction import free_of_values
from pytikv.settings import strictness

KEPT_PROBLEMS: Final = 100
_KNOWN_ENTRIES: Final = 10_000
_ATTEMPTS: Final = 20
_BUCKETS: Final = 1 << 14

logger: Final = logging.getLogger("pytikv")


@dataclasses.dataclass(frozen=True, slots=True)
class Problem:
    """A row and an index that do not agree, or a row that does not fit its class.

    `kind` is ``missing`` (a row has no entry), ``wrong`` (the entry has another value), ``duplicate`` (two rows have
    the same value in a unique index; this cannot be repaired) or ``dangling`` (no row has this entry). It is
    ``unreadable`` for a live row that does not fit; then `index` is empty, and the row must be replaced or deleted.
    A ``misplaced`` row has a number of another class in its stored key than the field declares; `index` is empty too.
    An ``orphan`` refers to a missing row. It is never repaired: insert the parent, or change or delete the row.
    """

    kind: str
    index: str
    key: bytes
    """The stored key of the entry, or of the unreadable, misplaced or orphaned row."""
    expected: bytes | None
    """The value that the entry should have, or None if it should not exist."""
    row: Any = None
    """The key of such a row, as `get` and `delete` take it."""
    reason: str = ""
    """What is wrong with such a row."""


@dataclasses.dataclass(slots=True)
class CheckReport:
    """The result of a check. `problems` holds the first 100 problems, and `skipped` the indexes that are not built."""

    rows: int = 0
    entries: int = 0
    found: int = 0
    repaired: int = 0
    problems: list[Problem] = dataclasses.field(default_factory=list)
    skipped: list[str] = dataclasses.field(default_factory=list)

    @property
    def is_sound(self) -> bool:
        """Whether all rows can be read, have their parents and agree with the indexes, after any repairs."""
        return self.found == self.repaired


def _digest(entry: Found) -> int:
    """Return a 64-bit hash of an index entry that is the same in every process."""
    key, value = entry
    return int.from_bytes(hashlib.blake2b(b"%d %b%b" % (len(key), key, value), digest_size=8).digest())


async def _digests(db: AsyncTransactionClient, snapshot: AsyncSnapshot, found: list[Found]) -> list[int]:
    return list(map(_digest, found))


class _EntryChecksums:
    """Compares two sets of entries in bounded memory, by sums of their hashes in `_BUCKETS` buckets."""

    def __init__(self) -> None:
        self._sums: defaultdict[int, int] = defaultdict(int)

    def add(self, digests: Iterable[int], sign: int) -> None:
        """Add the digests of entries to one set (`sign` 1) or to the other (-1)."""
        sums = self._sums
        for digest in digests:
            sums[digest % _BUCKETS] += sign * digest

    @property
    def uneven(self) -> frozenset[int]:
        """The numbers of the buckets in which the two sets of entries differ."""
        return frozenset(bucket for bucket, total in self._sums.items() if total)


@dataclasses.dataclass(slots=True)
class Findings:
    """The counts and problems that one step of a check has found."""

    rows: int = 0
    entries: int = 0
    problems: list[Problem] = dataclasses.field(default_factory=list)
    repaired: int = 0
    digests: dict[str, list[int]] = dataclasses.field(default_factory=dict)
    """The digests of the correct entries, by the name of their index."""
    doubts_all: bool = False


async def under_one_schema(table: str, run: Callable[[], Awaitable[CheckReport]]) -> CheckReport:
    """Return the report of `run()`, and restart it a limited number of times if the schema changes meanwhile."""
    for _ in range(_ATTEMPTS):
        with contextlib.suppress(SchemaChanged):
            return await run()
        logger.warning(
            "the check of table %r starts again after a migration, so its report leaves out earlier repairs", table
        )
    return await run()


class Check(TableJob):
    """A job that checks one table's rows against its indexes and foreign keys, and optionally repairs them."""

    _OF_CALLER = ("_report", "_balances")

    def __init__(
        self, db: AsyncTransactionClient, rows: Rows[Any], pace: Pace, on_progress: OnProgress | None, repair: bool
    ) -> None:
        super().__init__(db, rows, pace, on_progress)
        self._repairs = repair
        self._report = CheckReport()
        self._of_class: Rows[Any] | None = None
        """With a stored schema, the `Rows` of the caller's class, which may reject or alter what is stored."""
        self._known: set[bytes] = set()  # the first wrong entries, so that they do not count as dangling too
        self._balances: defaultdict[str, _EntryChecksums] = defaultdict(_EntryChecksums)  # by index
        self._may_misplace = not rows.schema.is_text and any(map(rows.records.may_misfit, rows.schema.key_fields))
        self._doubts_all = False
        self._position = b""
        self._shared: dict[str, str] = {}  # the indexes that also have entries of another table
        self._links: Sequence[Link] = ()

    async def run(self, after: bytes | None, *, finds_orphans: bool = True) -> CheckReport:
        """Check all rows, then all entries, or only what follows the position `after`."""
        names = list(await self._prepare(finds_orphans))
        self._position, self._doubts_all = after or b"", bool(after)
        for name, spans in self._passes(after).items():
            if name is None:
                await self._check_rows(names, spans)
            elif name in names:
                await self._check_entries(name, spans)
        return self._report

    async def _prepare(self, finds_orphans: bool) -> dict[str, int]:
        """Return the ready indexes, which are to be checked, each with the timestamp since which it is complete."""
        declared = self._rows
        if self._repairs and self._schema.is_text and self._schema.indexes:
            await self._adopt_bare_rows()
        await self._follow_schema(needs_all_fields=True, writes=self._repairs)
        if declared is not self._rows:
            self._of_class = await declared.on(self._db.snapshot())
        report, indexes = self._report, self._schema.indexes
        if indexes:
            catalog = (await self._catalog.load(self._backend)).row
        else:
            catalog = await self._db.run(self._catalog.read)
            if self._declaration.moved(catalog):
                await self._catalog.require_table(await self._db.snapshot())
        if finds_orphans:
            self._links = self._declaration.write_plan(catalog).links
        names = [name for name in indexes if self._declaration.state(catalog, name) == READY]
        report.skipped = [name for name in indexes if name not in names]
        if self._of_class is not None:
            # The schema gets a new index of the class only with the next write.
            own, new = self._of_class.catalog.declaration, declared.schema.indexes.keys() - indexes.keys()
            report.skipped += sorted(name for name in new if own.state(catalog, name) != READY)
        await self._find_shared(names)
        return {name: catalog.since.get(name, 0) for name in names}

    async def _adopt_bare_rows(self) -> None:
        """Store the schema of a table that has rows but no catalog row, as after a restore of only its rows.

        With text keys, queries trust the indexes of such a table, so a repair must not skip them.
        """
        snapshot = await self._db.snapshot()
        if await snapshot.get(self._catalog.key) is None and not await is_empty(snapshot, self._layout.ranges(None)):
            await self._rows.bindings.for_writing(snapshot)

    async def _find_shared(self, names: Sequence[str]) -> None:
        if self._schema.is_text:
            self._shared = await overlapping_indexes(await self._db.snapshot(), self._schema, names)
        for index, other in self._shared.items():
            text = (
                f"index {index!r} of table {self._schema.name!r} shares its text keys with table {other!r}, so queries "
                "can be wrong, and a repair only adds missing entries: copy one table to another prefix, truncate it, "
                "and repair the other"
            )
            error = free_of_values(SchemaError(f"{text} with db.with_options(strict=False)"))
            strictness.report(strictness.Hazard.SHARED_TEXT_KEYS, error, strict=self._db.config.strict, text=text)

    def _passes(self, after: bytes | None) -> dict[str | None, Spans]:
        """Return the key ranges left after the position `after`, for the rows (None) and for each index.

        Raises InvalidArgument if `after` is not a key of this table.
        """
        if not isinstance(after, bytes | None):
            raise WrongType(f"after must be bytes, not {type(after).__name__}")
        passes = [(name, self._layout.ranges(name)) for name in (None, *self._schema.indexes)]
        for at, (name, spans) in enumerate(passes):
            if not after or after == spans[0][0]:
                return dict(passes[at:])
            if any(low <= after < high for low, high in spans):
                return {name: behind(spans, after), **dict(passes[at + 1 :])}
        raise InvalidArgument(f"{shown(after)} is not a position from a check of table {self._schema.name!r}")

    @property
    def _parents(self) -> list[TableLocation]:
        return [link.target.place for link in self._links]

    @property
    def _repairing(self) -> Repair | None:
        return self._repair_all if self._repairs else None

    async def _check_rows(self, names: Sequence[str], spans: Spans) -> None:
        look = functools.partial(self._look_at_rows, names)
        await self._walker(related=self._parents).look(spans, look, self._add, self._tell, self._repairing)

    async def _check_entries(self, name: str, spans: Spans) -> None:
        """Find the entries of an index that belong to no row."""
        walk, balance = self._walker(), self._balances[name]

        def subtract(digests: list[int]) -> None:
            self._report.entries += len(digests)
            balance.add(digests, -1)

        doubted = None
        if not self._doubts_all:
            # The sums prove nothing until the pass ends, so the position stays at the start of the index.
            await walk.look(spans, _digests, subtract, lambda _: self._tell(spans[0][0]))
            doubted = balance.uneven
        if doubted is None or doubted:
            look = functools.partial(self._look_at_entries, name, doubted)
            await walk.look(spans, look, self._add, self._tell, self._repairing)

    def _add(self, findings: Findings) -> None:
        report, problems = self._report, findings.problems
        report.rows += findings.rows
        report.entries += findings.entries
        report.found += len(problems)
        report.repaired += findings.repaired
        report.problems += problems[: KEPT_PROBLEMS - len(report.problems)]
        if len(self._known) < _KNOWN_ENTRIES:
            self._known.update(problem.key for problem in problems if problem.kind in ("wrong", "duplicate"))
        self._doubts_all |= findings.doubts_all
        for name, digests in findings.digests.items():
            self._balances[name].add(digests, 1)

    def _tell(self, position: bytes | None) -> None:
        """Report progress. `position` is a key up to which the present pass is finished, if there is one."""
        report = self._report
        if position and report.is_sound:
            self._position = position
        if self._on_progress is not None:
            self._on_progress(Progress(report.rows, report.repaired, self._position))

    # --- steps --------------------------------------------------------------------------------------------------------

    async def _look_at_rows(
        self, names: Sequence[str], db: AsyncTransactionClient, snapshot: AsyncSnapshot, found: list[Found]
    ) -> Findings:
        findings = Findings(rows=len(found))
        whole = await self._stored.whole(snapshot.batch_get, self._stored.all_at(dict(found)))
        await self._find_wrong_rows(snapshot, names, whole, findings)
        return await self._confirmed(snapshot, findings)

    async def _look_at_entries(
        self,
        name: str,
        buckets: Collection[int] | None,
        db: AsyncTransactionClient,
        snapshot: AsyncSnapshot,
        found: list[Found],
    ) -> Findings:
        """Find the dangling entries among `found`, a batch of the index `name`.

        Only entries whose hash falls into one of the checksum `buckets` are examined. With None, all are examined and
        counted.
        """
        doubted = found if buckets is None else [entry for entry in found if _digest(entry) % _BUCKETS in buckets]
        keys = await EntryOwners(self._rows, snapshot, name).dangling(doubted, trusts_unknown=True)
        problems = [Problem("dangling", name, key, None) for key in keys if key not in self._known]
        findings = Findings(entries=len(found) if buckets is None else 0, problems=problems)
        return await self._confirmed(snapshot, findings)

    async def _confirmed(self, snapshot: AsyncSnapshot, findings: Findings) -> Findings:
        """Return `findings` without problems of indexes being dropped. Raises SchemaChanged after a migration."""
        if findings.problems and self._follows_schema:
            row = CatalogRow.decode(await snapshot.get(self._catalog.key))
            require_own_schema(self._declaration, row)
            # Writers stop maintaining an index when its drop begins, but the schema changes only at the end.
            dropped = {name for name in self._schema.indexes if self._declaration.state(row, name) != READY}
            findings.problems = [one for one in findings.problems if one.index not in dropped]
        return findings

    async def _find_wrong_rows(
        self, txn: AsyncSnapshot, names: Sequence[str], rows: Sequence[StoredRow], findings: Findings
    ) -> None:
        """Find the rows that cannot be read or have no parent, and the entries that rows should have but do not."""
        stored, layout, problems = self._stored, self._layout, findings.problems
        wanted: list[Entry] = []
        readable = []
        for row in rows:
            try:
                record = stored.record_of(row)
                self._rows.check_record(backend_of(txn), row.row_key, row.values, record)
                self._require_fit_to_class(row)
                entries = layout.entries(record, row.encoded_key, row.key, names)
                if self._may_misplace and layout.is_former_key(row.key, layout.key_of(record)):
                    reason = "its stored key has another numeric type than the field declares"
                    problems.append(Problem("misplaced", "", row.row_key, None, given_key(row.key), reason))
            except RowError as error:
                # Nobody could correct an expired row, because no read returns it. A sweep deletes it.
                if await self._rows.expired(txn.batch_get, [row], await time_of(txn)):
                    continue
                named = stored.named(error, row.row_key)
                problems.append(Problem("unreadable", "", row.row_key, None, named.key, str(named)))
            else:
                readable.append((row, record))
                is_old = stored.is_old(row.values[0])
                wanted += stored.entries_of(layout, row, names, is_whole=True).entries if is_old else entries
                # Entries lead to the proper key of a row. If the row is stored elsewhere, they may all be dangling.
                if row.row_key != layout.row_key(row.encoded_key):
                    findings.doubts_all = True
        orphans = await orphans_among(txn, self._rows, self._links, readable)
        problems += [Problem("orphan", "", one.row.row_key, None, given_key(one.row.key), str(one)) for one in orphans]
        await self._find_wrong_entries(txn, wanted, findings)

    def _require_fit_to_class(self, row: StoredRow) -> None:
        """Raise RowError if the caller's class cannot decode `row`, or its validators change an indexed value."""
        own = self._of_class
        if own is None:
            return
        if (error := own.validator_error(row, own.stored.record(row.row_key, row.values))) is not None:
            raise error

    async def _find_wrong_entries(self, txn: Reader, wanted: Sequence[Entry], findings: Findings) -> None:
        """Add a problem for each missing or wrong entry, and a digest for each correct one."""
        held = await txn.batch_get([entry.key for entry in wanted]) if wanted else {}
        for entry in wanted:
            there = held.get(entry.key)
            if there is None:
                findings.problems.append(Problem("missing", entry.index_name, entry.key, entry.value))
            elif there != entry.value and (kind := await self._fault(txn, entry, there)):
                findings.problems.append(Problem(kind, entry.index_name, entry.key, entry.value))
            elif not self._doubts_all:
                findings.digests.setdefault(entry.index_name, []).append(_digest((entry.key, there)))

    async def _fault(self, txn: Reader, entry: Entry, there: bytes) -> str:
        """Classify the stored value `there` that differs from `entry`: "duplicate", "wrong", or "" if equivalent."""
        entry_owners = EntryOwners(self._rows, txn, entry.index_name)
        if entry_owners.covers_the_same(entry.key, there, entry.value):
            return ""
        if entry.is_exclusive and await entry_owners.is_taken(entry, there):
            return "duplicate"
        return "wrong"

    async def _repair_all(self, db: AsyncTransactionClient, lease: FenceLease, findings: Findings) -> None:
        """Repair each repairable problem of `findings` in its own transaction, and count the repairs."""

        async def repair(txn: AsyncTransaction, problem: Problem) -> bool:
            await lease.cover(txn)
            return await (self._repair if problem.index else self._move)(txn, problem)

        for problem in findings.problems:
            if problem.kind not in ("unreadable", "orphan"):
                findings.repaired += await repeatable(db, repair, problem, pessimistic=True, attempts=_ATTEMPTS)

    async def _move(self, txn: AsyncTransaction, problem: Problem) -> bool:
        """Move a misplaced row to its proper key. Return False if another row has that key or a unique value."""
        # The move deletes the row first, which would free a unique entry whoever owns it.
        for name in self._schema.indexes:
            if await EntryOwners(self._rows, txn, name).is_duplicate(problem.key):
                return False
        try:
            with txn.savepoint():
                return await self._rows.writer.move(txn, problem.key)
        except UniqueViolation, RowError:
            return False

    async def _repair(self, txn: AsyncTransaction, problem: Problem) -> bool:
        """Correct one entry according to the current rows. Return False if two rows need it or the index is gone."""
        entry_owners = EntryOwners(self._rows, txn, problem.index)
        there = (await read_to_write(txn, [problem.key])).get(problem.key)
        if there is not None and problem.index in self._shared:
            return False  # the entry may belong to the other table
        owners = [entry_owners.owner(problem.key, value) for value in (there, problem.expected) if value is not None]
        held = await entry_owners.of_rows(owners)
        wanted = [one for of_row in held.values() for one in of_row.entries if one.key == problem.key]
        if len(wanted) > 1 or self._declaration.state(await self._catalog.read(txn), problem.index) != READY:
            return False
        if not wanted and there is not None:
            await txn.delete(problem.key)
        elif wanted and wanted[0].value != there:
            await write_all(txn, {problem.key: wanted[0].value} | late_notes(self._layout, txn.start_ts, wanted))
        return True


# --- named checks -----------------------------------------------------------------------------------------------------
# A check with a name, which continues after an interruption.
#
# Each step stores its position together with the numbers of problems that it has found and repaired. The first problems
# of all parts are listed in the notes of the job. Once that list is full, no step writes it, so parts do not conflict.
#
# The sums of `checks` are too large to store with each step, so a check with a name reads the row of each entry.

_LIST_BYTES: Final = 512 << 10
"""The limit for the stored list of problems. Only the values of covering indexes can be large enough to reach it."""

_Listed = Mapping[str, Any]
"""A `Problem` as a JSON object."""


def _listed(problem: Problem) -> _Listed:
    expected = None if problem.expected is None else problem.expected.hex()
    key = problem.key.hex()
    return {"kind": problem.kind, "index": problem.index, "key": key, "expected": expected, "reason": problem.reason}


def _extended(listed: Sequence[_Listed], problems: Sequence[Problem]) -> list[_Listed]:
    """Return `listed` plus as many of `problems` as the limits on the stored list allow."""
    extended, size_bytes = list(listed), len(json.dumps(listed))
    for one in map(_listed, problems[: KEPT_PROBLEMS - len(listed)]):
        own_bytes = len(json.dumps(one))
        if size_bytes + own_bytes <= _LIST_BYTES:
            extended.append(one)
            size_bytes += own_bytes
    return extended


class NamedCheck(Check):
    """A check that stores its progress and findings under a name, so that a later call can resume it."""

    _has_finished = False

    async def run_named(self, name: str) -> CheckReport:
        """Start or continue the check. The report covers all its calls. Raises JobCancelled."""
        indexes = await self._prepare(finds_orphans=True)
        self._doubts_all = True
        look = functools.partial(self._look_at_rows, list(indexes))
        passes = [Inspection(self._layout.ranges(None), look, self._repairing)]
        for index in indexes:
            look = functools.partial(self._look_at_entries, index, None)
            passes.append(Inspection(self._layout.ranges(index), look, self._repairing))

        place = self._schema.place
        label = label_of(place, "check", f".{name}", f"table {place.name}")
        # If any of this has changed, the earlier findings no longer apply, so the check starts again.
        links = [(link.fields, link.target.place) for link in self._links]
        # Many classes fit one schema, and each may refuse other rows.
        shape = "" if self._of_class is None else fields_digest(self._of_class.records.cls)
        identity = (self._repairs, indexes, links, self._catalog.rules.digest() + shape)
        ledger = await stored_ledger(self._db, place, label, identity)
        await self._walker(related=self._parents).inspect(ledger, passes, self._keep, self._tell_tally, self._finish)
        if not self._has_finished:
            raise JobTakenOver(f"another process has finished the job {label.name!r}, and received its report")
        return self._report

    async def _keep(self, txn: AsyncTransaction, checkpoint: Checkpoint, findings: Findings) -> dict[str, int]:
        problems = findings.problems
        if problems:
            listed = (await checkpoint.read_notes(txn)).get("problems", [])
            if not self._repairs:
                # A wrong entry that names another row is dangling too, but it is one problem.
                known = {one["key"] for one in listed}
                problems = [one for one in problems if one.kind != "dangling" or one.key.hex() not in known]
            if (extended := _extended(listed, problems)) != listed:
                await checkpoint.write_notes(txn, {"problems": extended})
        counts = {"counted": findings.rows, "entries": findings.entries}
        return counts | {"found": len(problems), "repaired": findings.repaired}

    def _tell_tally(self, tally: CallProgress) -> None:
        # The empty position is that of the start, so it is safe as the `after` of another check.
        if self._on_progress is not None:
            self._on_progress(Progress(tally.counts["counted"], tally.counts["repaired"], b""))

    async def _finish(self, job: Job, parts: list[JobPart]) -> None:
        notes = (await job.ledger.poll(job.record)).notes
        report, counts = self._report, totals(parts)
        report.rows, report.entries = counts["counted"], counts["entries"]
        report.found, report.repaired = counts["found"], counts["repaired"]
        report.problems = list(map(self._problem, notes.get("problems", [])))
        self._has_finished = True

    def _problem(self, listed: _Listed) -> Problem:
        key = bytes.fromhex(listed["key"])
        expected = None if listed["expected"] is None else bytes.fromhex(listed["expected"])
        row = None if listed["index"] else self._stored.key_to_show(key)
        return Problem(listed["kind"], listed["index"], key, expected, row, listed["reason"])
