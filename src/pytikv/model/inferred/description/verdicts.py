"""Compare a declaration with all classes whose values the rows can contain, whoever wrote last. No I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from pytikv.model.description.matching import Matching
from pytikv.model.description.stored_form import Stored, digest_of
from pytikv.model.description.value import Description
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.inferred.description.differences import differences
from pytikv.model.inferred.description.evidence import Evidence
from pytikv.model.inferred.description.facts import BESIDE, RETIRED, UNREVIEWED, Facts
from pytikv.model.inferred.description.releases import READS, WRITES, Reduction, source_digest
from pytikv.model.records.renames import names_for, to_fields

Compare = Callable[[Description, Description, Evidence], list[Difference]]

OF_NEW_ROWS: Final = (Change.REQUIRED_REMOVED, Change.COMPUTED_REMOVED)
"""The changes that do harm only when the class adds a row."""

_OF_NEW_FIELDS: Final = frozenset(
    {
        *(Change.FIELD_ADDED, Change.REQUIRED_ADDED, Change.COMPUTED_ADDED, Change.UNFIT_ADDED),
        *(Change.NAME_REUSED, Change.VALUES_FOUND, Change.FIELD_REPLACED),
    }
)
_OF_SUCCESSORS: Final = _OF_NEW_FIELDS | {*OF_NEW_ROWS, Change.NUMBER_CHANGED}
"""The changes that mean something only between two releases of one program."""
_OF_READERS: Final = (Change.DEFAULT_CHANGED, Change.TYPE_CHANGED)
"""The changes that give another value to a field which no row stores."""


class _Other(NamedTuple):
    """A class to compare with."""

    description: Description
    use: str
    state: str
    names: frozenset[str]
    """Its fields at any depth, by the names that the declaration has for them."""
    shared: frozenset[str]
    """The `names` that the declaration has too."""
    is_extended: bool
    """Whether the declaration has further fields."""

    @staticmethod
    def of(description: Description, declared: Description, use: str, state: str) -> _Other:
        matching = Matching(description, declared)
        shared = frozenset(field.name for field in matching.fields)
        own = {record.name_of(field) for record in matching.records for field in record.removed}
        return _Other(description, use, state, shared | own, shared, any(one.added for one in matching.records))

    @property
    def likeness(self) -> tuple[int, int]:
        """Sorts the classes by how much they resemble the declaration."""
        return len(self.shared), -len(self.names)


class Verdict:
    """Compares one declaration with the known classes of its table.

    The declaration's own class is left out, so that the result is the same before and after its first write.
    """

    def __init__(self, stored: Description, facts: Facts, declared: Description, *, has_unreviewed: bool) -> None:
        self._declared = declared
        self._stored = described = _Other.of(stored, declared, WRITES, "")
        code, others = source_digest(declared), list[_Other]()
        for one, description in facts.described(stored) if code != source_digest(stored) else ():
            if one.code != code and (has_unreviewed or one.use != UNREVIEWED):
                others.append(_Other.of(description, declared, one.use, one.state))
        self._applied = [described, *(one for one in others if (one.state, one.use) == (BESIDE, WRITES))]
        nearest = max(self._applied, key=lambda one: one.likeness)
        others = [one for one in others if one.state != RETIRED or _is_continued(one, nearest)]
        self._all = [*(one for one in others if one.state), described, *(one for one in others if not one.state)]
        """All classes to compare with, oldest first."""
        self._closest = self._find_closest()

    @property
    def before(self) -> Description:
        """The class that the declaration most likely follows."""
        return self._closest[-1].description

    def _find_closest(self) -> list[_Other]:
        writers = [one for one in self._all if one.use == WRITES]

        # A class with a subset of another's fields may be a mere script. It counts as a release only if `apply` has
        # replaced the larger class.
        def is_part_of(one: _Other, other: _Other) -> bool:
            is_replaced = other.state == RETIRED or (bool(other.state) and one in self._applied)
            return one.names < other.names and not is_replaced

        whole = [one for one in writers if not any(is_part_of(one, other) for other in writers)]
        best = max(one.likeness for one in whole)
        # Of the classes with the same fields, the newest has replaced the others.
        return list({one.names: one for one in whole if one.likeness == best}.values())

    def differences(self, evidence: Evidence, compare: Compare) -> list[Difference]:
        """Return the differences from all classes, except those that an earlier review has settled."""
        found: list[Difference] = []
        # If several classes show the same change, the first gives the reason.
        for other in [*reversed(self._closest), *(one for one in reversed(self._all) if one not in self._closest)]:
            listed = {(one.change, one.name) for one in found}
            found += [one for one in self._from(other, evidence, compare) if (one.change, one.name) not in listed]
        return found

    def _from(self, other: _Other, evidence: Evidence, compare: Compare) -> list[Difference]:
        if other is not self._stored:
            rest = [one.description for one in self._all if one is not other and one.use == WRITES]
            memory = evidence.memory.seen_from(other.description, self._stored.description, rest)
            evidence = evidence._replace(memory=memory)
        found = [one for one in compare(other.description, self._declared, evidence) if self._counts(other, one)]
        for later in self._successors(other) if found else ():
            # Skip a difference if `later` was admitted with that same difference, and the declaration agrees with
            # `later`.
            past = Evidence(evidence.memory)
            reviewed = {(one.change, one.name) for one in compare(other.description, later.description, past)}
            reviewed -= {(one.change, one.name) for one in compare(later.description, self._declared, past)}
            if later.use == READS:
                reviewed = {(change, name) for change, name in reviewed if change in _OF_READERS}
            # If `later` lacks some fields, it may have been admitted without a review of the class's hooks.
            if other.shared - later.shared:
                reviewed.discard((Change.READING_CHANGED, ""))
            found = [one for one in found if (one.change, one.name) not in reviewed]
        return found

    def _counts(self, other: _Other, difference: Difference) -> bool:
        change, name = difference.change, difference.name
        if other.use == READS:
            return change in _OF_READERS and not any(name in one.shared for one in self._all if one.use == WRITES)
        if change in _OF_SUCCESSORS and other not in self._closest:
            return False
        if change in _OF_NEW_FIELDS and name not in other.shared:
            # A reader does not keep a retired field in use.
            uses = (WRITES,) if change is Change.NAME_REUSED else (WRITES, READS)
            return not any(name in one.shared for one in self._all if one.use in uses)
        return True

    def _successors(self, other: _Other) -> list[_Other]:
        """Return the admitted classes that are newer than `other`, or more like the declaration."""
        newer = self._all[self._all.index(other) + 1 :]
        admitted = [one for one in self._all if one is not other and one.use != UNREVIEWED]
        return [one for one in admitted if other.use == UNREVIEWED or one in newer or one.likeness > other.likeness]


def _is_continued(retired: _Other, applied: _Other) -> bool:
    """Tell whether a declaration follows a retired class, as a release or a script of another service does.

    A declaration that has every field which the applied class has added follows the applied class instead. If it also
    has retired fields, it is reusing their names.
    """
    left_out = applied.names - applied.shared
    if retired.is_extended:
        left_out -= retired.names
    return retired.likeness > applied.likeness and bool(left_out)


def needed_fields(applied: Description, writer: Description) -> list[Difference]:
    """Return the fields of an applied class that a writer lacks, and that have no constant default."""
    if applied is writer or not (lacking := {field.name for field in Matching(applied, writer).top.removed}):
        return []
    return [lost for lost in differences(applied, writer) if lost.name in lacking and lost.change in OF_NEW_ROWS]


def still_needed(applied: Description, stored: Stored, facts: Facts, writer: Description) -> list[Difference]:
    """Like `needed_fields`, without the fields to which a later release has given a constant default.

    Only a class with all fields of the applied class counts as such a release. One with fewer may be a script.
    """
    needed = needed_fields(applied, writer)
    for one, its in facts.described(stored.description) if needed else ():
        is_later = one.state == BESIDE or (not one.state and digest_of(its) not in stored.earlier)
        if one.use == WRITES and is_later and not (record := Matching(applied, its).top).removed:
            defaults = {old.name for old, new in record.pairs if new.default}
            needed = [lost for lost in needed if lost.name not in defaults]
    return needed


def have_one_default(classes: list[Description], lender: Description, names: Collection[str]) -> bool:
    """Tell whether the classes agree with `lender` on the defaults of the fields `names`, or require those fields."""
    pairs = [pair for one in classes for pair in Matching(lender, one).top.pairs]
    return all(new.is_required or new.default == old.default for old, new in pairs if old.name in names)


def borrowed_revisions(classes: list[Description], writer: Description) -> tuple[tuple[str, ...], ...]:
    """Return the revision fields of `classes` that a writer lacks but can increment, each with its stored names."""
    found = set()
    for one in classes:
        if one.revision is not None and _can_borrow_revision(one, writer):
            found.add(tuple(names_for(one.fields[one.revision].stored_name, one.renames)))
    return tuple(sorted(found))


def ignored_revision(applied: Description, writer: Description) -> list[Difference]:
    """Return a REVISION_REMOVED difference if a writer neither declares nor borrows an applied class's revision."""
    if applied.revision is None or writer.revision is not None or _can_borrow_revision(applied, writer):
        return []
    return [one for one in differences(applied, writer) if one.change is Change.REVISION_REMOVED]


def _can_borrow_revision(lender: Description, writer: Description) -> bool:
    # A class that has the field sets it as it likes, and a protobuf message cannot be changed without its class.
    lacking = [field.name for field in Matching(lender, writer).top.removed]
    return lender.revision in lacking and writer.codec != "protobuf"


def _writers(stored: Description, facts: Facts) -> list[Description]:
    return [its for one, its in facts.described(stored) if one.use == WRITES and one.state != RETIRED]


def finished_renames(stored: Description, facts: Facts, renames: Mapping[str, str]) -> dict[str, str]:
    """Return the old names that some class in use has stopped writing, each with the name that it writes instead."""
    found: dict[str, str] = {}
    for writer in (stored, *_writers(stored, facts)):
        names = {field.stored_name for field in writer.fields.values()}
        found |= {old: new for old, new in to_fields(renames, names).items() if old not in writer.renamed}
    return found


# --- reviews ----------------------------------------------------------------------------------------------------------
# Which differences from the release before need a review, before a client may use a table.

HARMLESS: Final = frozenset(
    {
        # A row that does not fit raises RowError, and each search finds it by the value that it has.
        *(Change.REQUIRED_REMOVED, Change.FIELD_FORBIDDEN, Change.LIMIT_CHANGED, Change.ABSENCE_CHANGED),
        *(Change.MEMBER_ADDED, Change.NONE_ALLOWED, Change.DEFAULT_REMOVED),
        # The catalog refuses the calls that would go wrong, for every client.
        *(Change.INDEX_CHANGED, Change.INDEX_ABANDONED, Change.FIELD_MOVED, Change.PARENT_CHANGED),
        *(Change.CODEC_CHANGED, Change.KEY_CHANGED, Change.SHARDS_CHANGED),
        # A row that lacks the field raises RowError until the step is accepted.
        Change.FACTORY_CHANGED,
        # The stored values keep their meaning.
        *(Change.MEMBER_RENAMED, Change.VERSION_LOWERED, Change.UPDATED_REMOVED),
        *(Change.ON_DELETE_CHANGED, Change.IDS_MOVED),
    }
)
"""The changes that `plan` reports, and that cannot give a wrong value. For the others, see `_is_harmless`."""

_REVISION: Final = (
    "is a new revision, which the release before does not raise, and its rows count as new records: rely on it only "
    "when that release has stopped and a backfill has written every row"
)
_EXPIRY: Final = "no longer lets rows expire, so the expired rows that were not swept are visible again"


def to_review(before: Description, declared: Description, evidence: Evidence, reduced: Reduction) -> list[Difference]:
    """Return the differences that can give wrong values. `reduced` keeps the fingerprints that can be compared."""
    compared = dataclasses.replace(reduced(declared), try_default=declared.try_default)
    return list(_risky(differences(reduced(before), compared, evidence), declared))


def review_of(shown: Iterable[Difference]) -> set[str]:
    """Return the names to store for accepted steps: each name with its kind, and the bare name for pytikv 0.3.0."""
    return {text for one in shown for text in (one.name, f"{one.name} {one.change.name}")}


def is_accepted(difference: Difference, accepted: Collection[str]) -> bool:
    """Tell whether a difference was accepted. A review by pytikv 0.3.0 has only the name, and covers all its kinds."""
    if review_of([difference]).issubset(accepted):
        return True
    kinds = {f"{difference.name} {kind.name}" for kind in Change}
    return difference.name in accepted and kinds.isdisjoint(accepted)


def _risky(found: list[Difference], declared: Description) -> Iterator[Difference]:
    for one in found:
        if one.change is Change.REVISION_ADDED:
            yield one._replace(reason=_REVISION)
        elif one.change is Change.EXPIRY_CHANGED and declared.expires is None:
            yield one._replace(reason=_EXPIRY)
        elif one.change.verdict != "safe" and not _is_harmless(one, declared):
            yield one


def _is_harmless(difference: Difference, declared: Description) -> bool:
    # These rows raise RowError too, but a search by key or index passes them without a read.
    if difference.change in (Change.MEMBER_REMOVED, Change.NONE_REMOVED):
        return not _is_searched(difference.name.partition(".")[0], declared)
    # Reads check changed code by comparing each record with its row. That is not enough for a hook of the whole class,
    # whose step has no name, because the hook may also compute indexed values.
    if difference.change is Change.READING_CHANGED:
        return bool(difference.name)
    if difference.change is Change.UPGRADE_NEEDED:
        return not declared.indexes
    return difference.change in HARMLESS


def _is_searched(field: str, declared: Description) -> bool:
    """Tell whether the key or an index may have the values of a field. A property may be computed from any."""
    parts = [*declared.key, *(part for index in declared.indexes.values() for part in index.parts)]
    return any(part.field == field or part.field not in declared.fields for part in parts)
