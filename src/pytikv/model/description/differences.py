"""Compare two whole descriptions of a table. `changes` says which differences are safe. No I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from typing import Final

from pytikv.model.description.changes import Change, Difference
from pytikv.model.description.field_differences import FieldComparison, same_fields
from pytikv.model.description.value import Description
from pytikv.model.storage.table_schema import Part

__all__ = ["COMPARED", "GROUP_MOVE", "differences"]

COMPARED: Final = frozenset(
    {
        *("name", "prefix", "keys", "key", "shards", "codec", "compress", "version", "upgrades", "renamed"),
        *("fields", "definitions", "message", "descriptor", "has_extras", "groups"),
        *("indexes", "properties", "expires", "revision", "ids"),
    }
)
"""The attributes of a description that this module judges. A difference in any other is unsafe."""

GROUP_MOVE: Final = (
    "stop all programs of the release before, and then start this one. After its first write, a release without the "
    "group is refused, also in a rollback; with an earlier version of pytikv it reads defaults"
)
_COPY: Final = "copy the rows to a table with another name"


def differences(stored: Description, declared: Description) -> list[Difference]:
    """Return all differences between the description of the release before and a declared one."""
    names = {old.name: new.name for old, new in same_fields(stored, declared)}
    return [
        *_of_storage(stored, declared, names),
        *FieldComparison(stored, declared).differences(),
        *_of_history(stored, declared),
        *_of_groups(stored, declared, names),
        *_of_indexes(stored, declared),
        *_of_expiry(stored.expires, declared.expires, names),
        *_of_revision(stored.revision, declared.revision, names),
        *_of_ids(stored.ids, declared.ids),
        *_of_others(stored, declared),
    ]


def _of_storage(stored: Description, declared: Description, names: dict[str, str]) -> Iterator[Difference]:
    for what in ("name", "prefix", "keys"):
        if (old := getattr(stored, what)) != (new := getattr(declared, what)):
            reason = f"the stored table has {what}={old!r}, so {what}={new!r} finds none of its rows"
            yield Difference(Change.PLACE_CHANGED, "", reason)
    if [(names.get(part.field), part.is_descending) for part in stored.key] != list(declared.key):
        reason = f"the key was {_key_text(stored.key)} and is now {_key_text(declared.key)}: {_COPY}"
        yield Difference(Change.KEY_CHANGED, "", reason)
    if stored.shards != declared.shards:
        reason = f"it had {stored.shards} shards and now has {declared.shards}: {_COPY}"
        yield Difference(Change.SHARDS_CHANGED, "", reason)
    if stored.codec != declared.codec:
        yield Difference(Change.CODEC_CHANGED, "", f"the codec was {stored.codec} and is now {declared.codec}: {_COPY}")
    if stored.compress != declared.compress:
        yield Difference(Change.COMPRESSION_CHANGED)
    if stored.has_extras != declared.has_extras:
        yield Difference(Change.EXTRAS_CHANGED)


def _key_text(parts: Sequence[Part]) -> str:
    return ", ".join(f"Desc({part.field})" if part.is_descending else part.field for part in parts)


def _of_history(stored: Description, declared: Description) -> Iterator[Difference]:
    if declared.version > stored.version:
        yield Difference(Change.VERSION_RAISED)
    if declared.version < stored.version:
        reason = f"the store has version {stored.version}, and version {declared.version} does not convert rows back"
        yield Difference(Change.VERSION_LOWERED, "", reason)
    if set(declared.upgrades) - set(stored.upgrades):
        yield Difference(Change.UPGRADE_ADDED)
    if set(stored.upgrades) - set(declared.upgrades):
        yield Difference(Change.UPGRADE_REMOVED)
    for old in sorted(stored.renamed.keys() | declared.renamed.keys()):
        if old not in declared.renamed:
            yield Difference(Change.RENAME_REMOVED, stored.renamed[old])
        elif old not in stored.renamed and old not in {field.stored_name for field in stored.fields.values()}:
            yield Difference(Change.FIELD_RENAMED, declared.renamed[old])


def _of_groups(stored: Description, declared: Description, names: dict[str, str]) -> Iterator[Difference]:
    for old, new in names.items():
        before, after = stored.group_of(old), declared.group_of(new)
        if before != after:
            move = f"moves out of the group {before!r}" if after is None else f"moves into the group {after!r}"
            yield Difference(Change.FIELD_MOVED, new, f"{move}: {GROUP_MOVE}")
    for group in sorted(stored.groups.keys() ^ declared.groups.keys()):
        yield Difference(Change.GROUP_CHANGED, group)


def _of_indexes(stored: Description, declared: Description) -> Iterator[Difference]:
    """These are safe because the catalog refuses the queries that an index cannot answer."""
    for name, index in declared.indexes.items():
        if name not in stored.indexes:
            yield Difference(Change.INDEX_ADDED, name)
        elif index != stored.indexes[name] or any(
            stored.properties.get(part.field) != declared.properties.get(part.field) for part in index.parts
        ):
            yield Difference(Change.INDEX_CHANGED, name)
    for name in stored.indexes:
        if name not in declared.indexes:
            yield Difference(Change.INDEX_REMOVED, name)


def _of_expiry(old: str | None, new: str | None, names: dict[str, str]) -> Iterator[Difference]:
    if old and new and names.get(old) != new:
        reason = f"rows expired by {old!r}, so each release deletes rows that only the other one has extended"
        yield Difference(Change.EXPIRY_MOVED, new, reason)
    elif bool(old) != bool(new):
        yield Difference(Change.EXPIRY_CHANGED, old or new or "")


def _of_revision(old: str | None, new: str | None, names: dict[str, str]) -> Iterator[Difference]:
    if old and new and names.get(old) != new:
        reason = f"revisions were counted in {old!r}, so neither release notices the writes of the other"
        yield Difference(Change.REVISION_MOVED, new, reason)
    elif new and not old:
        yield Difference(Change.REVISION_ADDED, new)
    elif old and not new:
        yield Difference(Change.REVISION_REMOVED, old, "is no revision any more, so put saves stale records")


def _of_ids(old: str | None, new: str | None) -> Iterator[Difference]:
    if old and new and old != new:
        reason = f"ids came from the sequence {old!r}: advance {new!r} past them, or ids are used again"
        yield Difference(Change.IDS_MOVED, "", reason)
    elif old != new:
        yield Difference(Change.IDS_CHANGED)


def _of_others(stored: Description, declared: Description) -> Iterator[Difference]:
    for name in (field.name for field in dataclasses.fields(declared)):
        if name not in COMPARED and getattr(stored, name) != getattr(declared, name):
            yield Difference(Change.OTHER, "", f"{name} has changed, which is not known to be safe")
