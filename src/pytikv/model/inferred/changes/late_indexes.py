"""What a new release cannot do until `apply` has built an index that the release before cannot maintain. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from pytikv.model.description.value import Description
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.storage.table_schema import Part

_STOP: Final = "or stop the old release and run apply before this one starts"


def stopped_writes(declared: Description, late: Collection[str]) -> Iterator[Difference]:
    """Yield the writes that a strict client refuses while the `late` indexes are not built."""
    for name in late:
        if declared.indexes[name].is_unique:
            reason = (
                "this unique index is built only after the deployment, and until then a strict client refuses each "
                "write that gives it a value. Accept this step, and write such values from the next release on, "
                f"{_STOP}"
            )
            yield Difference(Change.INDEX_LATE, name, reason)
    for ref in declared.refs:
        paths = [name for name, index in declared.indexes.items() if _begins_with(index.parts, ref.fields)]
        if paths and all(name in late for name in paths) and not _begins_with(declared.key, ref.fields):
            reason = (
                "the index of this reference is built only after the deployment. Until then this release cannot "
                f"delete rows of table {ref.parent!r}, and the release before can leave rows without their parent. "
                f"Declare the reference one release after its fields, {_STOP}"
            )
            yield Difference(Change.INDEX_LATE, paths[0], reason)


def _begins_with(parts: Sequence[Part], fields: Sequence[str]) -> bool:
    return {part.field for part in parts[: len(fields)]} == set(fields)
