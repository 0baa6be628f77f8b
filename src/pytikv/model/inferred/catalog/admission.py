"""Let a client use a table only if its class cannot misread the rows, or somebody has reviewed the change.

`description.verdicts` decides, and `description.releases` remembers. A connection asks once for each declaration. It
does not keep a refusal, so `accept` takes effect at the next call. A class with changed validators or hooks is
admitted, and `doubts` decides whether its reads must be compared with the stored rows.

`strict=False` *waives* a refusal: the client warns and goes on. The declaration is not admitted by that, so clients
without the option still refuse it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Mapping
from typing import Final, NamedTuple

from pytikv._support.properties import cached_property
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import snapshot_at
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TikvError
from pytikv.introspection.functions import reads_clock
from pytikv.introspection.stamps import stamped_names, timed_names
from pytikv.model.catalog.duties import Declaration
from pytikv.model.catalog.followed import Followed, refuse_followed
from pytikv.model.catalog.ignored_rules import IgnoredRules
from pytikv.model.catalog.leases import Leases, View, share
from pytikv.model.catalog.row import READY, CatalogRow
from pytikv.model.catalog.stored_description import read_stored
from pytikv.model.description.stored_form import Stored, with_releases
from pytikv.model.description.value import Description
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.catalog.borrowed import lost_indexes
from pytikv.model.inferred.catalog.comparisons import Comparisons
from pytikv.model.inferred.catalog.descriptions import run_repeatable
from pytikv.model.inferred.catalog.doubts import (
    Code,
    Doubt,
    Past,
    dropped_code,
    hook_owners,
    judge,
    logic_marks,
    rewordings,
    spares_indexes,
    spares_queries,
    way_to_accept,
    without_wording,
)
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.inferred.description.differences import abandoned_index
from pytikv.model.inferred.description.evidence import Evidence
from pytikv.model.inferred.description.facts import Facts
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.inferred.description.releases import READS, WRITES, Release, Releases, by_source, source_digest
from pytikv.model.inferred.description.verdicts import (
    OF_NEW_ROWS,
    Verdict,
    ignored_revision,
    is_accepted,
    still_needed,
    to_review,
)
from pytikv.model.records.fields import view_of
from pytikv.model.records.hints import reachable
from pytikv.observe.redaction import containing, free_of_values, quoting
from pytikv.settings.strictness import Hazard, report
from pytikv.types import MAX_TIMESTAMP

_Edit = Callable[[Releases, Stored, CatalogRow], Releases]
"""Returns the new releases. It may also change the catalog row."""
_ONLY_READS: Final = "only reads"
"""The use of a declaration whose writes wait for a review."""


class Review(NamedTuple):
    """Which changes of a declaration need a review, and which have had it."""

    changes: tuple[Difference, ...] = ()
    """The differences that need a review, whether they have had it or not."""
    accepted: frozenset[str] = frozenset()
    """The names of the reviewed steps."""
    releases: Releases = Releases()
    is_new: bool = False
    """Whether the table has a description, and does not know the declaration yet."""
    doubt: Doubt | None = None
    harms: tuple[Difference, ...] = ()
    """The `changes` that block only the writes which would break other programs; see `sharing`."""
    of_writers: tuple[Difference, ...] = ()
    """The `changes` that block all writes, but no read."""
    omitted: tuple[Difference, ...] = ()
    """After a rollback, the fields that new rows lack although the applied class needs them. They block nothing."""

    @property
    def refused(self) -> list[Difference]:
        """The differences that still need a review."""
        return [one for one in self.changes if self.waits_for(one)]

    @property
    def blocking(self) -> list[Difference]:
        """The `refused` differences that block the whole table, and not just single writes."""
        return [one for one in self.refused if one not in self.harms]

    def waits_for(self, difference: Difference) -> bool:
        """Tell whether a difference still needs a review."""
        doubted = {(one.change, one.name) for one in self.doubt.steps} if self.doubt else ()
        return (difference.change, difference.name) in doubted or not is_accepted(difference, self.accepted)

    def with_changed_rows(self, examples: dict[str, str]) -> Review:
        """Return the review with the code in doubt added to `changes`, because that code changes stored values.

        `examples` maps each affected field to a text that describes one changed row.
        """
        reasons: dict[Difference, str] = {}
        for field, example in examples.items():
            for step in self.doubt.steps_for(field) if self.doubt else ():
                reasons[step] = f"{reasons.get(step, step.reason)}. {example}"
        found = [step._replace(reason=reason) for step, reason in reasons.items()]
        return self._replace(changes=(*self.changes, *found))


def _report_upgrade(table: str, version: int, *, strict: bool) -> None:
    fault = f"table {table!r} declares upgrade=, which changes values without a write"
    error = SchemaError(
        f"{fault}. For a new conversion, add a field and backfill it. To finish this upgrade, stop the releases of "
        "older versions, and run pytikv table apply or pytikv.model.apply with strict=False. Then remove upgrade=, and "
        f"keep version={version}"
    )
    text = f"{fault}: remove upgrade= when pytikv table apply has converted the rows, and keep version={version}"
    report(Hazard.LAZY_UPGRADE, error, strict=strict, text=text)


class Admission:
    """The review of one declared table. Threads and tasks may share it."""

    def __init__(self, declaration: Declaration, comparisons: Comparisons, ignored: IgnoredRules | None) -> None:
        self._declaration = declaration
        self._comparisons = comparisons
        self._key = declaration.layout.catalog_key
        self._ignored = ignored
        self.has_doubts = False
        """Whether this declaration's code has been in doubt in any store. If not, reads need not call `doubt`."""

    @cached_property
    def _release(self) -> Release:
        return Release.of(self._comparisons.declared)

    @cached_property
    def code(self) -> Code | None:
        """The digests of the code that a read runs, if it runs any."""
        cls = self._declaration.cls
        timed = frozenset(name for view in filter(None, map(view_of, reachable(cls))) for name in timed_names(view.cls))
        return Code.of(self._comparisons.declared, cls, timed)

    @cached_property
    def _name(self) -> str:
        """Identifies the declaration in `Leases`. Two classes with one description may have different helpers."""
        return self._comparisons.digest + (self.code.helpers if self.code else "")

    def doubt(self, backend: TxnBackend) -> Doubt | None:
        """Return what the reads of a client must compare, or None. Call `renew` first."""
        if not self.has_doubts:
            return None
        found: Doubt | None = Leases.of(backend, self._key).doubts.get(self._name, (None, None))[1]
        return found

    async def renew(self, backend: TxnBackend, view: View) -> None:
        """Check, once for each view of the catalog row, whether the code in doubt has been accepted meanwhile."""
        doubts = Leases.of(backend, self._key).doubts
        if not doubts or (known := doubts.get(self._name)) is None:
            return
        self.has_doubts = True
        if known[0] is not None and known[0] is not view:
            review = await share(backend, (self._key, self._name, id(view)), lambda: self.review(backend))
            self._keep(backend, review.doubt, view)
        else:
            self._keep(backend, known[1], view)

    def _keep(self, backend: TxnBackend, doubt: Doubt | None, view: View | None) -> None:
        doubts = Leases.of(backend, self._key).doubts
        if doubt is None:
            doubts.pop(self._name, None)
        else:
            doubts[self._name] = (view, doubt)

    def is_admitted(self, backend: TxnBackend) -> bool:
        """Return True if the declaration has passed `require` without a waiver."""
        return self._name in Leases.of(backend, self._key).admitted

    def lets_write(self, backend: TxnBackend, leases: Leases) -> bool:
        """Return True if a client may write without a further step."""
        return leases.admitted.get(self._name) == WRITES or self._is_waived(backend, leases, WRITES)

    def _is_waived(self, backend: TxnBackend, leases: Leases, use: str) -> bool:
        # All views of a connection share its leases, whatever their options.
        return not backend.config.strict and (self._name, use) in leases.waived

    async def require(self, backend: TxnBackend) -> None:
        """Raise SchemaError if the declaration must not use the table."""
        leases = Leases.of(backend, self._key)
        if self._name in leases.admitted or self._is_waived(backend, leases, READS):
            return
        refused = await share(backend, (self._key, self._name), lambda: self._admit(backend))
        if refused is not None:
            self._refuse(refused, strict=backend.config.strict)
            leases.waived.add((self._name, READS))

    async def _admit(self, backend: TxnBackend) -> Review | None:
        """Admit the declaration, or return the review that keeps it from reading."""
        review = await self.review(backend)
        self._refuse_clocks()
        self._keep(backend, review.doubt, None)
        of_readers = review._replace(changes=tuple(one for one in review.changes if one not in review.of_writers))
        if self._is_refused(of_readers):
            return of_readers
        use = _ONLY_READS if any(map(review.waits_for, review.of_writers)) else READS
        # Once its use is noted, a release is never refused again. So note nothing while its writes await a review.
        if review.is_new and use == READS:
            # The note only matters after later changes, so it must not stop a program that cannot write.
            with contextlib.suppress(TikvError):
                await self._note_use(backend, READS)
        Leases.of(backend, self._key).admitted.setdefault(self._name, use)
        return None

    def _is_refused(self, review: Review) -> bool:
        return bool(self._comparisons.declared.upgrades or review.blocking)

    def _refuse(self, review: Review, *, strict: bool) -> None:
        """Report the upgrades and the unreviewed changes of the declaration."""
        declared = self._comparisons.declared
        if declared.upgrades:
            _report_upgrade(declared.name, declared.version, strict=strict)
        if blocking := review.blocking:
            _report_unreviewed(declared.name, self._declaration.cls, blocking, strict=strict)

    def _refuse_clocks(self) -> None:
        table = self._declaration.schema.name
        for name, index in self._declaration.schema.indexes.items():
            if any(map(reads_clock, self._declaration.index_functions(index))):
                raise _indexed_clock(table, name)
        if stamped := _stamped_fields(self._declaration.cls):
            raise _stamped(table, stamped[0])

    def check(self, review: Review, *, strict: bool) -> None:
        """Raise SchemaError if the declaration has ignored rules, a clock, upgrades or unreviewed changes."""
        if self._ignored is not None:
            self._ignored.report(strict=strict)
        self._refuse_clocks()
        self._refuse(review, strict=strict)

    def objection(self) -> str:
        """Return why the declaration is refused whatever the store has, or an empty text."""
        try:
            self.check(Review(), strict=True)
        except SchemaError as error:
            return str(error)
        return ""

    async def note_writer(self, backend: TxnBackend, *, is_upkeep: bool = False) -> None:
        """Prepare the writes of a client. Raises SchemaError like `require`. Upkeep may precede the deployment."""
        leases, digest = Leases.of(backend, self._key), self._name
        if self.lets_write(backend, leases):
            return
        if leases.admitted.get(digest) != READS:
            review = await self.review(backend)
            if self._is_refused(review):
                self._refuse(review, strict=backend.config.strict)
                leases.waived.add((digest, WRITES))
                return
            self._keep(backend, review.doubt, None)
            leases.admitted[digest] = READS
        if not is_upkeep:
            with contextlib.suppress(Followed):
                await share(backend, (self._key, digest, WRITES), lambda: self._note_use(backend, WRITES))
            leases.admitted[digest] = WRITES

    async def review(self, backend: TxnBackend) -> Review:
        """Compare the declaration with what the rows can contain. Writes nothing."""
        snapshot, declared = snapshot_at(backend, None), self._comparisons.declared
        try:
            stored = await read_stored(snapshot, declared.place)
            if stored is None:
                return Review()
            releases = Releases.of(stored)
        except SchemaError:
            return Review()  # programs do not depend on the description, and `plan` reports the damage
        review = Review((), releases.accepted(self._release), releases)
        # Another service can only be known if the table has had another description.
        if stored.digest == self._comparisons.digest and self.code is None and not stored.earlier:
            return review
        row = CatalogRow.decode(await snapshot.get(self._key))
        Facts.of(row).with_earlier(stored).store_in(row)
        past = self._past(releases, stored, row)
        if self.code is not None:
            review = review._replace(doubt=judge(self.code, declared, past)[1])
        harms = self._harms(releases, stored, row)
        if stored.digest == self._comparisons.digest:
            return review._replace(changes=harms, harms=harms)
        if releases.is_replaced(self._release, stored):
            review = review._replace(omitted=tuple(still_needed(stored.description, stored, Facts.of(row), declared)))
        # An empty table is no exception: a queue is often empty, while the release before goes on writing it.
        changes = self._changes(releases, stored, row, past.reworded)
        hooks = tuple(one for one in changes if one.change is Change.READING_CHANGED)
        owners = hook_owners(declared, past, stored.description)
        if all(spares_indexes(self.code, declared, one) for one in owners):
            changes = [one for one in changes if one not in hooks]
        elif all(spares_queries(self.code, declared, one) for one in owners):
            review = review._replace(of_writers=hooks)
        changes += dropped_code(self.code, declared, past, [one for one in changes if one not in review.of_writers])
        return review._replace(changes=(*changes, *harms), harms=harms, is_new=not releases.has_entry(self._release))

    def _past(self, releases: Releases, stored: Stored, row: CatalogRow) -> Past:
        own = self._release
        # A release may also be known by its shape, or by its source with other helpers and settings.
        runs = [one for one in releases.same_as(own) if one.use]
        is_exact = not runs or any(one.digest == own.digest or (one.code == own.code and one.accepted) for one in runs)
        marks = {name for one in releases.known for name in one.accepted}
        before = Verdict(stored.description, Facts.of(row), self._comparisons.declared, has_unreviewed=False).before
        has_run = is_exact and releases.has_run(own, stored, Memory.of(row))
        filled = Facts.of(row).filled_places(stored.description, self._comparisons.declared)
        reworded = rewordings(marks | logic_marks(self._comparisons.declared))
        return Past(marks, releases.accepted(own), before, has_run, filled, Facts.of(row).unstored, reworded)

    def _changes(
        self, releases: Releases, stored: Stored, row: CatalogRow, reworded: Mapping[str, str]
    ) -> list[Difference]:
        if releases.has_run(self._release, stored, Memory.of(row)):
            return []
        declared, oldest = self._comparisons.declared, row.oldest_version(MAX_TIMESTAMP)
        evidence = Evidence(
            memory=Memory.of(row),
            former_names=self._declaration.renames(row).keys() & row.renamed.keys(),
            oldest_version=oldest,
            is_rewritten=oldest > Memory.of(row).reshaped_at(stored.description),
            filled=Facts.of(row).filled_places(stored.description, declared),
        )

        def by_logic(description: Description) -> Description:
            return without_wording(by_source(description), reworded)

        def compare(before: Description, after: Description, evidence: Evidence) -> list[Difference]:
            reduced = releases.comparable(before, self._release)
            return to_review(before, after, evidence, by_logic if reduced is by_source else reduced)

        found = Verdict(stored.description, Facts.of(row), declared, has_unreviewed=True).differences(evidence, compare)
        # A class may lack any top-level field. `_harms` reports a missing revision, and fields that a new row needs.
        found = [one for one in found if one.change is not Change.REVISION_REMOVED]
        return [one for one in found if one.change not in OF_NEW_ROWS or "." in one.name]

    def _harms(self, releases: Releases, stored: Stored, row: CatalogRow) -> tuple[Difference, ...]:
        """Return the ways in which the release's writes could break other programs.

        For an applied release only other services count, because `apply` has checked the effects on its own service.
        The same holds for a release that was applied earlier, because a rollback must work without a further step.
        """
        declared, services = self._comparisons.declared, Facts.of(row).other_services(stored.description)
        lost = lost_indexes(self._declaration, row, stored.description)
        revision = ignored_revision(stored.description, declared)
        is_applied = self._release.code == source_digest(stored.description)
        was_applied = is_applied or releases.is_replaced(self._release, stored)
        if was_applied:
            lost = {name: why for name, why in lost.items() if any(name in one.indexes for one in services)}
            revision = []
        indexes = [abandoned_index(name, why) for name, why in lost.items() if row.index_states.get(name) == READY]
        if releases.predates_facts(self._release):
            return tuple(indexes)
        applied = services if was_applied else [*services, stored.description]
        needed = [field for one in applied for field in still_needed(one, stored, Facts.of(row), declared)]
        return *dict.fromkeys(needed), *revision, *indexes

    async def accept(self, backend: TxnBackend, names: Collection[str], recoded: Collection[str] = ()) -> bool:
        """Store that some steps were reviewed. Return False if the table has no description to store it in.

        `recoded` has the fields whose values the accepted code may change when it reads a row.
        """

        def edit(releases: Releases, stored: Stored, row: CatalogRow) -> Releases:
            Facts.of(row).with_unstored(recoded).store_in(row)
            return releases.after_accepting(self._release, names)

        return await self._edit(backend, edit)

    async def _note_use(self, backend: TxnBackend, use: str) -> None:
        def edit(releases: Releases, stored: Stored, row: CatalogRow) -> Releases:
            facts = Facts.of(row).with_earlier(stored)
            facts.after_use(stored.description, self._comparisons.declared, use, is_first=True).store_in(row)
            if self.code is None:
                return releases.after_use(self._release, use, Memory.of(row))
            mark, doubt = judge(self.code, self._comparisons.declared, self._past(releases, stored, row))
            used = releases.after_use(self._release, use, Memory.of(row), is_doubted=doubt is not None)
            return used.after_accepting(
                self._release, [mark, self.code.names, *logic_marks(self._comparisons.declared)]
            )

        await self._edit(backend, edit)

    async def _edit(self, backend: TxnBackend, edit: _Edit) -> bool:
        place = self._declaration.schema.place

        async def store(txn: AsyncTransaction) -> bool:
            try:
                stored = await read_stored(txn, place)
            except SchemaError:
                return False
            if stored is None:
                return False
            releases = Releases()
            with contextlib.suppress(SchemaError):  # a damaged list begins anew
                releases = Releases.of(stored)
            held = await txn.get(self._key)
            row = CatalogRow.decode(held)
            edited, changes = edit(releases, stored, row), dict[bytes, bytes]()
            if edited != releases:
                value = await txn.get(place.description_key)
                # `Facts.with_earlier` still reads the members that pytikv 0.3.0 has stored.
                changes[place.description_key] = with_releases(value or b"", {**stored.releases, **edited.encode()})
            if held is not None and row != CatalogRow.decode(held):
                changes[self._key] = row.encode()
            if changes:
                await refuse_followed(txn, place.name, self._key)
                await txn.batch_put(changes)
            return True

        return await run_repeatable(backend, store)


def _indexed_clock(table: str, index: str) -> SchemaError:
    return SchemaError(
        f"index {index!r} of table {table!r} reads the clock, so its entries go out of date and queries would miss "
        "rows. The table was not used: index the time itself, and compare it in the query"
    )


def _stamped_fields(cls: type) -> list[str]:
    """Return the stored fields that a class or a record within it sets to the present time, as in `Order.created`."""
    found = []
    for view in filter(None, map(view_of, reachable(cls))):
        stamped = stamped_names(view.cls)
        found += [f"{view.cls.__name__}.{field.name}" for field in view.fields if field.name in stamped]
    return found


def _stamped(table: str, field: str) -> SchemaError:
    return SchemaError(
        f"the class of table {table!r} sets {field} to the present time whenever it builds a record, so each read "
        "would replace the stored value. The table was not used: give the field a default_factory, "
        "set it only if it is None, or declare it as updated="
    )


def _report_unreviewed(table: str, cls: type, refused: list[Difference], *, strict: bool) -> None:
    subjects = {one: f"{table}.{one.name}" if one.name else table for one in refused}
    reasons = "; ".join(f"{subject}: {one.reason}" for one, subject in subjects.items())
    fault = f"table {table!r} has changed in a way that can give wrong values"
    advice = f"Correct the declaration. If it is right, {way_to_accept(table, cls, refused)}"
    error = SchemaError(f"{fault}, so it was not used ({reasons}). {advice}")
    # A reason may quote a row.
    error = free_of_values(containing(error, quoting(reasons, "pytikv table plan shows how")))
    text = f"{fault} ({', '.join(dict.fromkeys(subjects.values()))}; pytikv table plan shows how). {advice}"
    report(Hazard.UNREVIEWED_CHANGE, error, strict=strict, text=text)
