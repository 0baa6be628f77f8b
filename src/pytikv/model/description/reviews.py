"""Which differences from the release before need a review, before a strict client may use a table. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from pytikv.model.description.changes import Change, Difference
from pytikv.model.description.differences import differences
from pytikv.model.description.evidence import Evidence
from pytikv.model.description.releases import by_labels, by_source
from pytikv.model.description.value import Description

HARMLESS: Final = frozenset(
    {
        # A row that does not fit raises RowError.
        *(Change.REQUIRED_REMOVED, Change.FIELD_FORBIDDEN, Change.LIMIT_CHANGED, Change.ABSENCE_CHANGED),
        *(Change.MEMBER_ADDED, Change.MEMBER_REMOVED, Change.DEFAULT_REMOVED, Change.UPGRADE_NEEDED),
        # The catalog refuses the calls that would go wrong, for every client.
        *(Change.INDEX_CHANGED, Change.INDEX_ABANDONED, Change.FIELD_MOVED, Change.PARENT_CHANGED),
        *(Change.CODEC_CHANGED, Change.KEY_CHANGED, Change.SHARDS_CHANGED),
        # The stored values keep their meaning.
        *(Change.MEMBER_RENAMED, Change.VERSION_LOWERED, Change.UPDATED_REMOVED),
        *(Change.ON_DELETE_CHANGED, Change.IDS_MOVED),
    }
)
"""The changes that `plan` reports, and that cannot give a wrong value. All its others need a review."""

_REVISION: Final = (
    "is a new revision, which the release before does not raise, and its rows count as new records: rely on it only "
    "when that release has stopped and a backfill has written every row"
)
_EXPIRY: Final = "no longer lets rows expire, so the expired rows that were not swept are visible again"
_WORDING: Final = {
    "rows outside the sample": "rows",
    "let plan read all rows": "accept this step",
    "convert the rows with an upgrade": "keep both fields and backfill the new one",
}
"""The advice of `plan` that does not fit a strict client, which reads no sample and has no upgrades."""


def to_review(
    before: Description, declared: Description, evidence: Evidence, *, compares_code: bool
) -> list[Difference]:
    """Return the differences that can give wrong values. Without `compares_code`, fingerprints do not count."""
    reduced = by_source if compares_code else by_labels
    return list(_risky(differences(reduced(before), reduced(declared), evidence), declared))


def _risky(found: list[Difference], declared: Description) -> Iterator[Difference]:
    for one in found:
        if one.change is Change.REVISION_ADDED:
            yield one._replace(reason=_REVISION)
        elif one.change is Change.EXPIRY_CHANGED and declared.expires is None:
            yield one._replace(reason=_EXPIRY)
        elif one.change.verdict != "safe" and one.change not in HARMLESS:
            yield one._replace(reason=_reworded(one.reason))


def _reworded(reason: str) -> str:
    for said, meant in _WORDING.items():
        reason = reason.replace(said, meant)
    return reason
