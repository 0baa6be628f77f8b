"""Which differences from the release before need a review, before a strict client may use a table. No I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from pytikv.model.description.value import Description
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.inferred.description.differences import differences
from pytikv.model.inferred.description.evidence import Evidence
from pytikv.model.inferred.description.releases import Reduction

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
