"""Find the steps for one table: gather the evidence from the store, and let `description` judge the differences."""

from __future__ import annotations

import contextlib
import dataclasses
import logging
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, now_ts, snapshot_at
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.errors import InvalidArgument
from pytikv.model.catalog.duties import IndexStatus
from pytikv.model.catalog.linking import StoredLink, read_links, stored_like
from pytikv.model.catalog.links import Link
from pytikv.model.catalog.row import READY, CatalogRow
from pytikv.model.catalog.stored_description import read_stored
from pytikv.model.description.matching import TOP, Matching
from pytikv.model.description.stored_form import Stored, digest_of
from pytikv.model.description.value import Description
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.inferred.catalog.admission import Review
from pytikv.model.inferred.catalog.borrowed import lost_indexes
from pytikv.model.inferred.changes.migrating import RowMigration
from pytikv.model.inferred.changes.trial import Sample, Tally, Trial, Upgraded, row_text
from pytikv.model.inferred.changes.upgrade_trial import UpgradeTrial
from pytikv.model.inferred.description.changes import AFTER, BEFORE, LATER, STOPPED, TIMES, Change, Difference
from pytikv.model.inferred.description.differences import GROUP_MOVE, differences, stopped_queries, stopped_writes
from pytikv.model.inferred.description.evidence import Evidence, records_within
from pytikv.model.inferred.description.facts import Facts, lineage_names
from pytikv.model.inferred.description.field_differences import BACKFILL_NONE
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.inferred.description.misreads import misreads
from pytikv.model.inferred.description.releases import Releases, first_digest, is_same_declaration
from pytikv.model.inferred.description.verdicts import Verdict
from pytikv.model.inferred.rules import rules_of
from pytikv.model.records.fields import is_flat
from pytikv.model.records.renames import names_for
from pytikv.model.rows.expiry import time_at
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import library_of, plain_fields
from pytikv.model.storage.walk import Pace
from pytikv.model.table import Table
from pytikv.model.upkeep.orphans import orphans_among
from pytikv.types import MAX_TIMESTAMP

logger: Final = logging.getLogger("pytikv")

_NEED_ALL_ROWS: Final = (Change.DEFAULT_CHANGED, Change.RENAME_NEEDED, Change.UPGRADE_NEEDED)
"""The changes that are safe if all rows are known to be up to date."""
_UNAFFECTED: Final = ". No stored row is affected now"
_NO_NONE: Final = "accept this step once no running program writes None" + _UNAFFECTED
_WHOSE: Final = (
    "pytikv cannot tell whether this is the next release, or another service that does not use {}. If several services "
    "share the table, make it a managed table with pytikv schema make"
)


@dataclasses.dataclass(frozen=True, slots=True)
class Step:
    """Something that is due or unsafe in a table."""

    table: str
    action: str
    """`apply` does "describe", "migrate", "build", "repair", and for references "link" and "unlink". The steps "drop",
    "unsafe" and "note" need you."""
    name: str
    """The index, field or reference, or an empty text if the step concerns the whole table."""
    reason: str
    when: str = AFTER
    """When it is due: "before" or "after" the deployment, in a "later" release, or with the old release "stopped"."""
    is_refused: bool = dataclasses.field(default=False, compare=False, repr=False)
    """Whether clients refuse the table, or rows of the sample, because of this step."""
    is_accepted: bool = dataclasses.field(default=False, compare=False, repr=False)
    """Whether `accept` has stored this step as reviewed."""
    stops_clients: bool = dataclasses.field(default=False, compare=False, repr=False)
    """The same as `is_refused`."""

    @property
    def subject(self) -> str:
        """The table and the name, as in `user.status`."""
        return f"{self.table}.{self.name}" if self.name else self.table

    def __str__(self) -> str:
        return f"{self.action} {self.subject}: {self.reason} [{TIMES[self.when]}]"


@dataclasses.dataclass(slots=True)
class TablePlan:
    """The steps of one table."""

    misfits: list[Step]
    """The unsafe steps that `apply` refuses, because the stored rows do not fit."""
    found: list[Difference] = dataclasses.field(default_factory=list)
    """The changes that need a decision."""
    due: list[Step] = dataclasses.field(default_factory=list)
    """In the order in which they must be done."""
    recoded: frozenset[str] = frozenset()
    """The indexes whose entries other code may have computed, and that are right after the steps."""
    lacks_mark: bool = False
    """Whether no migration is due, and the catalog does not say so yet. Later samples may not be the whole table."""
    review: Review = dataclasses.field(default_factory=Review)
    stopped: list[Difference] = dataclasses.field(default_factory=list)
    """The writes that wait for an index."""
    changed_rows: dict[str, str] = dataclasses.field(default_factory=dict)
    """The fields that the class reads with other values than the sampled rows store, each with an example."""
    warnings: dict[Difference, Step] = dataclasses.field(default_factory=dict)
    """The other unsafe steps, and the notes. `plan_of` adds them."""
    ambiguity: str = ""
    """A sentence about what the declaration takes for removed, although it may belong to another service."""


async def plan_of(db: AsyncTransactionClient, table: Table[Any], sample: int | None, pace: Pace | None) -> TablePlan:
    """Return the steps of a table. With the `pace` of `apply`, proofs may read all rows and not only the sample."""
    review = await rules_of(table.rows.catalog).admission.review(backend_of(db))
    if pace is not None and review.doubt is not None:
        sample = None  # `apply` ends the doubt, so no row may come back changed
    planned = await _plan_of(db, table, sample, pace, review)
    ignored = review.doubt.accepted_fields if review.doubt else ()
    changed_rows = {field: text for field, text in planned.changed_rows.items() if field not in ignored}
    planned = dataclasses.replace(planned, changed_rows=changed_rows, review=review.with_changed_rows(changed_rows))
    return dataclasses.replace(planned, warnings=_warnings(table, planned))


def _warnings(table: Table[Any], planned: TablePlan) -> dict[Difference, Step]:
    """Return all changes that need a decision, each with the verdict of its review. `accept` stores only these."""
    review = planned.review
    risky = {(one.change, one.name): one for one in review.changes}
    doubted = {(one.change, one.name): one for one in (review.doubt.steps if review.doubt else ())}
    # For code in doubt, prefer the review's reason, because it gives examples of changed rows.
    with_rows = {kind: risky[kind] for kind in doubted.keys() & risky.keys()}
    found = [with_rows.get((one.change, one.name), one) for one in planned.found]
    actions = {one: one.change.verdict for one in found}
    # The review reads no rows, so it can object to what the sample has shown to be safe.
    listed = {(one.change, one.name) for one in found}
    missing = [one for kind, one in (doubted | risky).items() if kind not in listed]
    actions |= {_with_finding(one, rows_fit=not planned.misfits): "note" for one in missing}
    actions |= {one: one.change.verdict for one in planned.stopped}
    actions |= {one: "note" for one in review.omitted if (one.change, one.name) not in listed}

    steps = {}
    for one, action in actions.items():
        when = BEFORE if one.reason.endswith(_UNAFFECTED) else one.change.when
        steps[one] = step = Step(table.name, action, one.name, one.reason, when, is_accepted=not review.waits_for(one))
        if not step.is_accepted and (one.change, one.name) in risky:
            steps[one] = _refused(step)
    if objection := rules_of(table.rows.catalog).admission.objection():
        steps[Difference(Change.OTHER, "", objection)] = _refused(Step(table.name, "", "", objection, BEFORE))
    return steps


def _refused(step: Step) -> Step:
    return dataclasses.replace(step, action="unsafe", is_refused=True, stops_clients=True)


def _with_finding(difference: Difference, *, rows_fit: bool) -> Difference:
    """Add what the sample has shown to a change that only the review has found."""
    if rows_fit and difference.change in _NEED_ALL_ROWS:
        return difference._replace(reason=difference.reason + _UNAFFECTED)
    return difference


async def _plan_of(
    db: AsyncTransactionClient, table: Table[Any], sample: int | None, pace: Pace | None, review: Review
) -> TablePlan:
    backend, catalog = backend_of(db), table.rows.catalog
    stored = await _release_before(db, table)
    row = CatalogRow.decode(await snapshot_at(backend, None).get(catalog.key))
    try:
        await rules_of(catalog).learn_upgrades(backend, row)
        report = await catalog.report(backend, tries_upgrades=False)
        await rules_of(catalog).refuse_expiry(backend)
        links = LinkSteps(table, row, await read_links(snapshot_at(backend, None), table.schema.place))
    except SchemaError as error:
        return TablePlan([Step(table.name, "unsafe", "", str(error), BEFORE)])
    if misread := await _misread(db, table, stored, row, math.inf if pace else sample or math.inf):
        return TablePlan([misread])

    ready = {name for name, status in report.items() if status.state == "ready"}
    trial = Trial(table, ready, time_at(await now_ts(backend)), review.doubt)
    verdict = None
    if stored is not None:
        facts = Facts.of(row).with_earlier(stored)
        verdict = Verdict(stored.description, facts, table.description, has_unreviewed=False)
    before = None if verdict is None else verdict.before
    history = History(table, before, Memory.of(row), trial.misfits)
    upgrades = UpgradeTrial(table, before)
    rows = Sample(db, table, sample)
    async for snapshot, page in rows.pages():
        readable = await trial.look(snapshot, page)
        history.look(readable)
        upgrades.look(readable)
        await links.look(snapshot, readable)
        await history.look_at_groups(snapshot, readable, catalog.declaration.duty(row).other_groups)
        if sample is None and pace is not None and pace.rate is not None:
            await backend.rt.sleep(len(page) / pace.rate)

    blocked = catalog.declaration.duty(row).blocked
    if stored is not None:
        blocked = lost_indexes(catalog.declaration, row, stored.description)
    findings = _Findings(
        table,
        stored,
        row,
        report,
        trial,
        history,
        upgrades,
        links,
        rows.has_all_rows,
        review.releases,
        verdict,
        blocked,
    )
    lost_fields = await history.lost_fields(await db.snapshot())
    migrates = not trial.has_damage and await _is_migration_due(db, findings, pace)
    return findings.plan(lost_fields, migrates=migrates)


async def _release_before(db: AsyncTransactionClient, table: Table[Any]) -> Stored | None:
    """Return the stored description of a table, or else that of its namesake with the other style of keys."""
    place, snapshot = table.schema.place, snapshot_at(backend_of(db), None)
    try:
        found = await read_stored(snapshot, place)
        return found or await read_stored(snapshot, place._replace(is_text=not place.is_text))
    except SchemaError as error:
        # This error is about a description, and quotes no row.
        logger.warning("the declaration is compared only with the rows: %s", str(error))
        return None


async def _misread(
    db: AsyncTransactionClient, table: Table[Any], stored: Stored | None, row: CatalogRow, limit: float
) -> Step | None:
    if stored is None or stored.description.keys != table.description.keys:
        return None
    found = misreads(stored.description, table.description, Memory.of(row))
    misread = await rules_of(table.rows.catalog).comparisons.rows.confirmed(await db.snapshot(), found, limit=limit)
    if misread is None:
        return None
    return Step(table.name, "unsafe", misread.name, misread.text(table.name), BEFORE)


async def _is_migration_due(db: AsyncTransactionClient, findings: _Findings, pace: Pace | None) -> bool:
    table = findings.table
    if findings.trial.has_older_rows or any(status.state == "unmigrated" for status in findings.report.values()):
        return True
    if await rules_of(table.rows.catalog).unproven(backend_of(db)):
        return True
    if findings.has_all_rows or table.schema.is_text:
        return False
    if findings.row.oldest_version(MAX_TIMESTAMP) < table.version:
        return True
    # Programs that use pytikv 0.1.0 write older rows without a trace in the catalog.
    return pace is not None and await RowMigration(db, table.rows, pace, None).needs_migration()


@dataclasses.dataclass
class _Findings:
    """What the store has shown about one table. Its methods do no I/O."""

    table: Table[Any]
    stored: Stored | None
    row: CatalogRow
    report: dict[str, IndexStatus]
    trial: Trial
    history: History
    upgrades: UpgradeTrial
    links: LinkSteps
    has_all_rows: bool
    releases: Releases
    verdict: Verdict | None
    """None if the table has no description."""
    blocked: Mapping[str, str]
    """The indexes that a write may take out of use."""

    def plan(self, lost_fields: dict[str, str], *, migrates: bool) -> TablePlan:
        faults = self.trial.misfits.found(self.trial.seen) + self.links.misfits.found(self.trial.seen)
        for name, group in lost_fields.items():
            faults.append((name, f"is stored in the group {group!r}, which is not declared"))
        misfits = [self._step("unsafe", name, reason, BEFORE) for name, reason in faults]
        found = self._differences({one.name for one in misfits})
        if self.has_all_rows and not misfits:
            found = [one._replace(reason=one.reason.replace(BACKFILL_NONE, _NO_NONE)) for one in found]
        found += [Difference(Change.PARENT_MISSING, *stray) for stray in self.links.strays.found(self.trial.seen)]

        before = None if self.stored is None else self.stored.description
        recoded = Memory.of(self.row).to_repair(before, self.table.description)
        # A build may write rows as this release does, and would store upgraded ones.
        is_upgraded = migrates and self.table.upgrades is not None
        may_write_early = not is_upgraded and not any(one.change.when in (STOPPED, LATER) for one in found)
        due = [*self._describing(), *self._upkeep(recoded, migrates=migrates, may_write_early=may_write_early)]
        undeclared = {step.name for step in due if step.action == "drop"}
        marks = self.table.rows.catalog.declaration.marks
        lacks_mark = not migrates and any(self.row.indexes.get(mark) != READY for mark in marks[-1:])
        late = [step.name for step in due if (step.action, step.when) == ("build", AFTER)]
        stopped = list(stopped_writes(self.table.description, late))
        changed_rows = dict(self.trial.changed.found(self.trial.seen))
        return TablePlan(
            misfits,
            found,
            due,
            recoded - undeclared,
            lacks_mark,
            stopped=stopped,
            changed_rows=changed_rows,
            ambiguity=self._ambiguity(),
        )

    def _step(self, action: str, name: str, reason: str, when: str) -> Step:
        return Step(self.table.name, action, name, reason, when)

    # --- what needs a decision ----------------------------------------------------------------------------------------

    def _differences(self, misfits: set[str]) -> list[Difference]:
        declared, evidence = self.table.description, self._evidence()
        if self.stored is None or self.verdict is None:
            found = list(stopped_queries(None, declared, evidence))
        else:
            found = [*self.verdict.differences(evidence, differences), *self._unknown_releases(self.stored)]
        # One line for each kind of change is enough, and a row that does not fit says more than any.
        by_kind = {(one.change, one.name or one.reason): one for one in (*found, *self._found_in_sample())}
        return [one for one in by_kind.values() if one.change.verdict != "safe" and one.name not in misfits]

    def _unknown_releases(self, stored: Stored) -> Iterator[Difference]:
        known = {*stored.earlier, stored.digest, *(one.digest for one in self.releases.known)}
        known |= {first_digest(stored.description), *(one.first for one in self.releases.known)}
        if Memory.of(self.row).writers - known - self._digests():
            reason = (
                "a release has written rows without storing its description, so plan cannot compare with it: run apply "
                "with the release that is deployed"
            )
            yield Difference(Change.APPLY_SKIPPED, "", reason)

    def _digests(self) -> set[str]:
        """Return the digests that the versions of pytikv have for the declaration."""
        return {digest_of(self.table.description), first_digest(self.table.description)}

    def _evidence(self) -> Evidence:
        row, declaration = self.row, self.table.rows.catalog.declaration
        oldest = row.oldest_version(MAX_TIMESTAMP)
        in_use = [name for name, state in row.index_states.items() if state == READY]
        wrong = [self.table.schema.indexes[name] for name, _ in self.trial.wrong_entries.found(self.trial.seen)]
        stored = None if self.stored is None else self.stored.description
        return Evidence(
            memory=Memory.of(row),
            former_names=declaration.renames(row).keys() & row.renamed.keys(),
            oldest_version=oldest,
            is_rewritten=stored is not None and oldest > Memory.of(row).reshaped_at(stored),
            filled=() if stored is None else Facts.of(row).filled_places(stored, self.table.description),
            has_all_rows=self.has_all_rows,
            has_rows=self.trial.seen > 0,
            lacking=self.history.lacking,
            present=self.history.present,
            converted=self.history.converted,
            unconverted=self.history.unconverted,
            wrongly_covered={field for index in wrong for field in index.covering},
            unbuilt={name for name, status in self.report.items() if status.state != "ready"},
            changed={name: change for name in in_use if (change := declaration.change(row, name))},
            blocked={name: self.blocked[name] for name in in_use if name in self.blocked},
        )

    def _found_in_sample(self) -> Iterator[Difference]:
        """Yield the changes that only the rows show."""
        table, trial = self.table, self.trial
        yield from self.upgrades.differences(trial.seen)
        in_place = self.history.in_place.found(trial.seen)
        for name, reason in in_place:
            yield Difference(Change.CONVERTED_IN_PLACE, name, reason)
        for name in sorted(trial.upgraded_indexes) if self.history.converted and not in_place else ():
            reason = "an upgrade changes its entries, so this release's queries fail until apply has run"
            yield Difference(Change.CONVERTED_IN_PLACE, name, reason)
        for name, group in self.history.moved_fields():
            yield Difference(Change.FIELD_MOVED, name, f"moves into the group {group!r}: {GROUP_MOVE}")
        wrong = {name for name, _ in trial.wrong_entries.found(trial.seen)}
        for name, index in table.schema.indexes.items():
            runs_code = not self._is_plain(name) or table.rows.records.runs_code
            if (name in wrong and runs_code) or not trial.changed_fields.isdisjoint((*index.fields, *index.covering)):
                yield from self._of_other_entries(name)

    def _of_other_entries(self, name: str) -> Iterator[Difference]:
        """Judge an index for which the code of the class gives other entries than the rows have."""
        if self.stored is None or not self.stored.description.has_meanings:
            reason = (
                "either a validator, property or condition has changed, or pytikv before 0.2.0 has computed "
                "other entries: queries miss these rows until apply has run"
            )
            yield Difference(Change.CODE_CHANGED, name, reason)
        elif self.stored.digest not in self._digests():
            reason = "a validator, property or condition has changed, so queries miss rows of the other release"
            duplicates = ", and duplicates can get in" if self.table.schema.indexes[name].is_unique else ""
            yield Difference(Change.VALIDATOR_CHANGED, name, reason + duplicates)

    def _is_plain(self, name: str) -> bool:
        index = self.table.schema.indexes[name]
        return index.where is None and self.table.rows.records.fields.keys() >= set(index.fields)

    # --- what apply does ----------------------------------------------------------------------------------------------

    def _describing(self) -> Iterator[Step]:
        advice = ", so plan misses some changes: run apply with the classes that wrote the rows"
        if self.stored is None:
            if self.trial.seen:
                yield self._step("describe", "", "the store has no description of the table" + advice, BEFORE)
        elif not self.stored.description.has_meanings:
            reason = "the stored description has no names of members, constraints and fingerprints"
            yield self._step("describe", "", reason + advice, BEFORE)
        elif not is_same_declaration(self.stored, self.table.description):
            reason = "the stored description is that of another release" + self._removals(self.stored.description)
            if ambiguity := self._ambiguity():
                reason += f". {ambiguity}"
            yield self._step("describe", "", reason, AFTER)

    def _ambiguity(self) -> str:
        """Return a sentence about the applied fields and rules that the declaration lacks, or an empty text."""
        lacking = [f"the reference {name!r}" for name, _ in self.links.to_remove()]
        if self.stored is not None:
            applied, declared = self.stored.description, self.table.description
            records = Matching(applied, declared).records
            lacking += [f"the field {one.name_of(field)!r}" for one in records for field in one.removed]
            for option in ("revision", "updated", "expires"):
                if getattr(applied, option) and not getattr(declared, option):
                    lacking.append(f"{option}={getattr(applied, option)!r}")
        return _WHOSE.format(", ".join(lacking)) if lacking else ""

    def _removals(self, stored: Description) -> str:
        """Return a sentence about the fields that `apply` lets `migrate` delete, or an empty text."""
        facts, declared = Facts.of(self.row), self.table.description
        known = [stored, *(its for _, its in facts.described(stored))]
        removed = facts.removed_by(stored, declared) & frozenset().union(*map(lineage_names, known))
        # The fields of a nested record go with the field that contains it.
        names = [name for name in removed if "/" not in name or name.partition("/")[0] not in removed]
        listed = ", ".join(repr(name.replace("/", ".")) for name in sorted(names))
        return f". This one has removed {listed}, which migrate may delete after apply" if names else ""

    def _upkeep(self, recoded: frozenset[str], *, migrates: bool, may_write_early: bool) -> Iterator[Step]:
        for name, reason in self.links.to_remove():
            yield self._step("unlink", name, f"{reason}. {_WHOSE.format('it')}", AFTER)
        for name, reason in self.trial.misplaced.found(self.trial.seen):
            yield self._step("repair", name, reason, AFTER)
        if migrates:
            how = "" if self.table.upgrades else "; without an upgrade function their values stay as they are"
            yield self._step("migrate", "", f"rows may be older than version {self.table.version}{how}", AFTER)
        for name, status in self.report.items():
            if status.state not in ("ready", "undeclared", "unmigrated"):
                yield self._step("build", name, status.reason, self._time_of_build(name, may_write_early))
        suspect = sorted(recoded & self.report.keys()) if self.trial.seen else []
        wrong = dict.fromkeys(suspect, "other code may have computed some of its entries")
        for name, reason in (wrong | dict(self.trial.wrong_entries.found(self.trial.seen))).items():
            if self.report[name].state in ("ready", "unmigrated"):
                yield self._step("repair", name, reason, AFTER)
        for name, reason in self.links.to_store(has_rows=self.trial.seen > 0):
            yield self._step("link", name, reason, AFTER)
        for name, status in self.report.items():
            if status.state == "undeclared":
                yield self._step("drop", name, "the store has this index, and the table does not declare it", LATER)

    def _time_of_build(self, name: str, may_write_early: bool) -> str:
        """A new index can be built early if the release before can maintain it. Its queries then work at once."""
        if self.report[name].state == "changed":
            return STOPPED
        if self.stored is None or self.verdict is None:
            return AFTER
        if name in self.stored.description.indexes or not self._is_plain(name):
            return AFTER
        index, fields = self.table.schema.indexes[name], self.table.rows.records.fields
        matches = Matching(self.verdict.before, self.table.description).fields
        kept = {one.name for one in matches if one.old.name == one.new.name and not one.unmatched}
        is_known = kept >= {*index.fields, *index.covering} and all(is_flat(fields[one].hint) for one in index.covering)
        return BEFORE if is_known and may_write_early else AFTER


# --- history ----------------------------------------------------------------------------------------------------------
# Compare a sample of rows with the release before. This finds which fields they store, and what upgrades change.

_GROUP_VALUES: Final = 64


class History:
    """Compares rows with the release before, which has the description `before`. None: the store has none."""

    def __init__(self, table: Table[Any], before: Description | None, memory: Memory, misfits: Tally) -> None:
        self._declared = declared = table.description
        self._rows = table.rows
        self._before = before
        self._reshaped = -1 if memory.reshaped is None else memory.reshaped
        self._misfits = misfits
        matching = Matching(before or declared, declared)
        self._shared = {new.name: old.default for old, new in matching.top.pairs}
        """The fields of both releases, each with its default in the release before."""
        self._added = {field.name for field in matching.top.added if not field.may_be_absent and not field.number}
        self._nested_added = {field.stored_name for one in matching.records[1:] for field in one.added}
        self._name_changes = [change for change in matching.name_changes() if not change.is_rollback]
        self._in_main: set[str] = set()
        self._in_groups: set[str] = set()
        self.in_place = Tally()
        """The rows in which a new upgrade changes a field that the release before has too."""
        self.converted: set[str] | None = None
        self.unconverted: set[str] = set()
        self.lacking: set[tuple[str, str]] = set()
        self.present: set[tuple[str, str]] = set()
        """These four are as in `Evidence`."""

    def look(self, rows: Iterable[Upgraded]) -> None:
        """Check the rows that a `Trial` could read."""
        for row, upgraded in rows if self._before != self._declared else ():
            # A class may store its records as something other than a map of fields.
            with contextlib.suppress(RowError):
                self._look_at(row, upgraded)

    def _look_at(self, row: StoredRow, upgraded: Sequence[bytes]) -> None:
        if self._before is None:
            if self._rows.schema.groups:
                self._in_main.update(self._values(row.values[:1]))
                self._in_groups.update(self._values(row.values[1:]))
            return
        if self._name_changes:
            self._look_at_names(row)
        stored = self._values(row.values)
        converted = stored if upgraded is row.values else self._values(upgraded)
        if self._rows.records.kind != "protobuf":
            self.present.update(place for place, is_stored in self._places(stored) if is_stored)
            self.lacking.update(place for place, is_stored in self._places(converted) if not is_stored)
        if upgraded is row.values:
            self.unconverted |= self._added - stored.keys()
        elif self._rows.codec.version_of(row.values[0]) > max(self._before.upgrades, default=-1):
            self._look_at_upgrade(row, stored, converted)

    def _look_at_names(self, row: StoredRow) -> None:
        plain = plain_fields(self._rows.codec, self._rows.records, row.values)
        for field, *lists in self._name_changes:
            before, after = ([name for name in names if name in plain] for names in lists)
            if before and (not after or plain[after[0]] != plain[before[0]]):
                fault = f"have this field's value only under its old name {before[0]!r}, which renamed must list first"
                self._misfits.add(field, fault, row_text(row))

    def _look_at_upgrade(self, row: StoredRow, stored: dict[str, Any], converted: dict[str, Any]) -> None:
        names = stored.keys() | converted.keys()
        changed = {name for name in names if repr(stored.get(name, ...)) != repr(converted.get(name, ...))}
        self.converted = changed.union(self.converted or ())
        # Any update stores the defaults of the fields that were added since, so these may stand for no value.
        predates_fields = self._rows.codec.version_of(row.values[0]) <= self._reshaped
        for name, default in self._shared.items():
            if name not in stored or self._keeps(stored[name], converted.get(name)):
                continue
            if not (predates_fields and stored[name] in default and self._fills(row, name, converted.get(name))):
                self.in_place.add(name, "get another value, which the release before may misread", row_text(row))

    def _fills(self, row: StoredRow, name: str, result: Any) -> bool:
        """Tell whether the upgrades compute a field from the others: None in its place gives the same result."""
        if self._rows.records.kind == "protobuf":
            return False  # an update stores no defaults in a message
        codec, declared = self._rows.codec, self._declared
        blanks = dict.fromkeys(names_for(declared.fields[name].stored_name, declared.renames))
        body = library_of(codec).encode(plain_fields(codec, self._rows.records, row.values) | blanks)
        try:
            upgraded = self._rows.stored.upgraded([codec.closed(body, codec.version_of(row.values[0]))])
        except RowError:
            return False
        return repr(self._values(upgraded).get(name)) == repr(result)

    def _keeps(self, stored: Any, converted: Any) -> bool:
        """Tell whether an upgrade has at most set the new fields of nested records in a value."""
        if isinstance(stored, dict) and isinstance(converted, dict):
            names = (stored.keys() | converted.keys()) - (self._nested_added - stored.keys())
            return all(self._keeps(stored.get(name, ...), converted.get(name, ...)) for name in names)
        if isinstance(stored, list) and isinstance(converted, list):
            return len(stored) == len(converted) and all(map(self._keeps, stored, converted))
        return repr(stored) == repr(converted)

    def _places(self, row: dict[str, Any]) -> Iterator[tuple[tuple[str, str], bool]]:
        """Yield each declared field of the records in a row, and whether it is stored."""
        declared = self._declared
        for name, field in declared.fields.items():
            yield (TOP, field.stored_name), name in row
            for record, members in records_within(declared, field.schema, row.get(name)):
                for member in declared.definitions[record]["properties"]:
                    yield (record, member), member in members

    def _values(self, values: Sequence[bytes]) -> dict[str, Any]:
        """Return the stored fields by their names in the class, without regard to their declared types."""
        codec, records = self._rows.codec, self._rows.records
        if records.kind == "protobuf":
            return {field.name: value for field, value in codec.decode(values).ListFields()}
        return plain_fields(codec, records, values, by_field=True)

    async def look_at_groups(self, snapshot: AsyncSnapshot, rows: Sequence[Upgraded], groups: Iterable[str]) -> None:
        """Count the rows whose upgrade needs one of some undeclared groups, which it does not get."""
        old = [row for row, upgraded in rows if upgraded is not row.values]
        for group in sorted(groups) if old else ():
            places = {self._rows.layout.group_key(row.encoded_key, group): row for row in old}
            fault = f"get another value from the upgrade without the group {group!r}: declare it until apply has run"
            for place, value in (await snapshot.batch_get(list(places))).items():
                for name in self._depending_on(value, places[place].values):
                    self._misfits.add(name, fault, row_text(places[place]))

    def _depending_on(self, group: bytes, values: Sequence[bytes]) -> list[str]:
        """Return the fields to which the upgrade gives another value if it also gets a group."""
        upgraded = self._rows.stored.upgraded
        try:
            # The second run shows which fields differ each time, as a random id does.
            results = [self._values(upgraded(one)) for one in (values, values, [*values, group])]
        except RowError:
            return []
        first, second, whole = results
        return [name for name in self._rows.records.fields if first.get(name) == second.get(name) != whole.get(name)]

    async def lost_fields(self, snapshot: AsyncSnapshot) -> dict[str, str]:
        """Return the fields that the first rows have only in a group that is not declared, each with the group."""
        layout, lost = self._rows.layout, dict[str, str]()
        if self._before is not None or self._rows.schema.is_text:
            return lost
        async for key, value in snapshot.scan(*layout.group_range(), limit=_GROUP_VALUES):
            with contextlib.suppress(RowError, InvalidArgument):
                row_key, group = layout.row_of_group(key)
                if group not in self._rows.schema.groups and (main := await snapshot.get(row_key)):
                    fields = self._values([value]).keys() - self._values([main]).keys()
                    lost |= dict.fromkeys(sorted(fields & self._rows.records.fields.keys()), group)
        return lost

    def moved_fields(self) -> list[tuple[str, str]]:
        """Return the fields that no row has in their group yet, each with the group. Only without a description."""
        return [
            (field, group)
            for group, fields in self._rows.schema.groups.items()
            for field in fields
            if field in self._in_main and field not in self._in_groups
        ]


# --- link steps -------------------------------------------------------------------------------------------------------


class LinkSteps:
    """The methods that yield give the name of a reference and a reason. Raises SchemaError if a parent is unknown."""

    def __init__(self, table: Table[Any], row: CatalogRow, stored: Sequence[StoredLink]) -> None:
        self._rows = table.rows
        self._declared = [reference.link for reference in table.references.outgoing]
        self._original = row.original
        self._stored = stored
        self.misfits = Tally()
        """The orphans that keep a reference from becoming ready."""
        self.strays = Tally()
        """The orphans of references that are ready."""

    async def look(self, snapshot: AsyncSnapshot, rows: Sequence[Upgraded]) -> None:
        """Look for the parents of some readable rows."""
        if not self._declared:
            return
        records = [(row, self._rows.stored.record(row.row_key, values)) for row, values in rows]
        for orphan in await orphans_among(snapshot, self._rows, self._declared, records):
            if self._why_unchecked(orphan.link):
                self.misfits.add(orphan.link.name, "have no parent", str(orphan))
            else:
                fault = "have no parent, so a program that cannot keep references has written"
                self.strays.add(orphan.link.name, fault, str(orphan))

    def to_remove(self) -> Iterator[tuple[str, str]]:
        """Yield the stored links that are not declared."""
        for link, _, _ in self._stored:
            if not link.among(self._declared):
                parent = link.target.place.name
                yield link.name, f"the store has this reference to {parent!r}, and the table does not declare it"

    def to_store(self, *, has_rows: bool) -> Iterator[tuple[str, str]]:
        """Yield the declared references that must be stored or checked. An empty table's first write does that."""
        for link in self._declared:
            stored = stored_like(link, self._stored)
            if has_rows and (reason := self._why_unchecked(link)):
                yield link.name, reason
            elif stored is not None and stored.link.on_delete != link.on_delete:
                yield link.name, f"the store has on_delete={stored.link.on_delete!r}"

    def _why_unchecked(self, link: Link) -> str:
        stored = stored_like(link, self._stored)
        if stored is None and self._original:
            return f"this copy of table {self._original!r} takes no part in cascades until its reference is stored"
        if stored is None:
            return f"the table had rows before the reference to {link.target.place.name!r} was declared"
        if not stored.proves(link):
            return "a restore, a lost index or an unfinished apply may have left rows without a parent"
        declaration = self._rows.catalog.declaration
        if all(index and declaration.change(stored.row, index) for index in stored.row.paths(stored.link)):
            return "its index is built again"
        return ""
