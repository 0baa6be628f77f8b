"""Compare two whole descriptions of a table. `changes` says which differences are safe. No I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from pytikv.model.description.matching import Matching, NameChange
from pytikv.model.description.value import Description
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.inferred.description.evidence import Evidence, way_to_rewrite
from pytikv.model.inferred.description.field_differences import field_differences
from pytikv.model.inferred.description.fingerprint_parts import changed_labels
from pytikv.model.inferred.description.read_code import changed_index_code
from pytikv.model.storage.table_schema import Part

COMPARED: Final = frozenset(
    {
        *("name", "prefix", "keys", "key", "shards", "codec", "compress", "version", "upgrades", "renamed"),
        *("fields", "definitions", "message", "descriptor", "has_extras", "groups"),
        *("indexes", "properties", "expires", "revision", "updated", "refs", "ids"),
        *("class_words", "changes", "code", "has_meanings", "try_default"),
    }
)
"""The attributes of a description that this module judges. A difference in any other is unsafe."""

GROUP_MOVE: Final = (
    "stop all programs of the release before, and then start this one. After its first write, a release without the "
    "group is refused, also in a rollback"
)
_STOP: Final = "or stop the old release and run apply before this one starts"
_COPY: Final = "copy the rows to a table with another name"
_NEW_NAME: Final = "declare the new form under another name beside the old one, and remove that in a later release"
_NO_EVIDENCE: Final = Evidence()


def differences(stored: Description, declared: Description, evidence: Evidence = _NO_EVIDENCE) -> list[Difference]:
    """Return all differences between the description of the release before and a declared one."""
    matching = Matching(stored, declared)
    names = {old.name: new.name for old, new in matching.top.pairs}
    return [
        *_of_storage(stored, declared, names),
        *field_differences(matching, evidence),
        *_of_versions(stored, declared),
        *_of_upgrades(stored, declared, evidence),
        *_of_upgrade_code(stored, declared, evidence),
        *_of_renames(matching, evidence),
        *_of_groups(stored, declared, names),
        *_of_indexes(stored, declared, names, evidence),
        *stopped_queries(stored, declared, evidence),
        *_of_expiry(stored.expires, declared.expires, names),
        *_of_revision(stored.revision, declared.revision, names),
        *_of_updated(stored.updated, declared.updated, names),
        *_of_refs(stored, declared, names),
        *_of_ids(stored.ids, declared.ids, evidence),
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


def _of_versions(stored: Description, declared: Description) -> Iterator[Difference]:
    if declared.version > stored.version:
        yield Difference(Change.VERSION_RAISED)
    if declared.version < stored.version:
        reason = f"the store has version {stored.version}, and version {declared.version} does not convert rows back"
        yield Difference(Change.VERSION_LOWERED, "", reason)


def _of_upgrades(stored: Description, declared: Description, evidence: Evidence) -> Iterator[Difference]:
    known = {*stored.upgrades, *evidence.memory.upgrades}
    if set(declared.upgrades) - set(stored.upgrades):
        yield Difference(Change.UPGRADE_ADDED)
    if (added := set(declared.upgrades) - known) and max(added) < stored.version:
        reason = (
            f"upgrade[{max(added)}] is new, but does not convert the rows of the release before: declare it as "
            f"upgrade[{stored.version}], with version={stored.version + 1}"
        )
        yield Difference(Change.UPGRADE_SKIPPED, "", reason)
    for version in sorted(known - set(declared.upgrades)):
        if version < declared.version and evidence.oldest_version <= version and not evidence.has_all_rows:
            reason = (
                f"upgrade[{version}] is gone, and some rows may still need it. Reads would refuse them, and indexes "
                "may miss them: keep it until apply has run with strict=False and all older releases stopped"
            )
            yield Difference(Change.UPGRADE_NEEDED, "", reason)
        elif version in stored.upgrades:
            yield Difference(Change.UPGRADE_REMOVED)


def _of_upgrade_code(stored: Description, declared: Description, evidence: Evidence) -> Iterator[Difference]:
    before = {**evidence.memory.upgrade_code, **stored.upgrade_code}
    for label in changed_labels(before, declared.code):
        if label in before and label in declared.code:
            reason = (
                f"the code of {label} has changed, and the rows that it has converted keep their values: to correct "
                "them, raise the version and add another upgrade"
            )
            yield Difference(Change.CODE_CHANGED, "", reason)


def _of_renames(matching: Matching, evidence: Evidence) -> Iterator[Difference]:
    stored, declared = matching.stored, matching.declared
    stored_names = {field.stored_name for field in stored.fields.values()}
    for old, field in declared.renamed.items():
        if old not in stored.renamed and old not in stored_names:
            yield Difference(Change.FIELD_RENAMED, field)
    for change in matching.name_changes():
        reason = _need_of_names(change, declared, evidence)
        yield Difference(Change.RENAME_NEEDED if reason else Change.RENAME_REMOVED, change.name, reason)


def _need_of_names(change: NameChange, declared: Description, evidence: Evidence) -> str:
    """Return why a field's former names cannot change yet, or an empty string."""
    if change.is_rollback:
        return ""
    oldest = change.before[0]
    if declared.has_extras and oldest not in change.after:
        return f"{oldest!r} would become an extra field, whose stale value the release before reads: keep the rename"
    advice = f"keep all old names in renamed, oldest first. To remove them, first {way_to_rewrite(declared)}"
    if change.name in evidence.wrongly_covered:
        return f"covering indexes may have its value only under the old name {oldest!r}: {advice}"
    if evidence.has_all_rows or evidence.is_rewritten:
        return ""
    fault = f"some rows may have its value only under the old name {oldest!r}"
    return f"{fault}: {advice}. If all rows have the new name, accept this step"


def _of_groups(stored: Description, declared: Description, names: dict[str, str]) -> Iterator[Difference]:
    for old, new in names.items():
        before, after = stored.group_of(old), declared.group_of(new)
        if before != after:
            move = f"moves out of the group {before!r}" if after is None else f"moves into the group {after!r}"
            yield Difference(Change.FIELD_MOVED, new, f"{move}: {GROUP_MOVE}")
    for group in sorted(stored.groups.keys() ^ declared.groups.keys()):
        yield Difference(Change.GROUP_CHANGED, group)


def _of_indexes(
    stored: Description, declared: Description, names: dict[str, str], evidence: Evidence
) -> Iterator[Difference]:
    removed = [index for name, index in stored.indexes.items() if name not in declared.indexes]
    for index in removed:
        yield Difference(Change.INDEX_REMOVED, index.name)
    for name, index in declared.indexes.items():
        if name in stored.indexes:
            continue
        yield Difference(Change.INDEX_ADDED, name)
        first = index.parts[0].field
        replaced = [one.name for one in removed if names.get(one.parts[0].field, one.parts[0].field) == first]
        has_other = any(one.parts[0].field == first for one in declared.indexes.values() if one.name in stored.indexes)
        if replaced and name in evidence.unbuilt and not has_other:
            reason = (
                f"replaces the index {replaced[0]!r}, so this release's queries fail until it is built: keep the name "
                f"with Index(..., name={replaced[0]!r}), or declare both indexes for one release"
            )
            yield Difference(Change.INDEX_CHANGED, name, reason)
    for name in changed_index_code(stored, declared):
        reason = f"its condition or property has changed, so queries miss rows of the other release: {_NEW_NAME}"
        yield Difference(Change.VALIDATOR_CHANGED, name, reason)


def stopped_queries(stored: Description | None, declared: Description, evidence: Evidence) -> Iterator[Difference]:
    """Yield the indexes that one of the releases could not use, as the catalog shows them."""
    for name, change in evidence.changed.items():
        if stored is None or _index_form(stored, name) != _index_form(declared, name):
            reason = f"its declaration changed ({change}), so only one release at a time can query it: {_NEW_NAME}"
            yield Difference(Change.INDEX_CHANGED, name, reason)
    for name, why in evidence.blocked.items():
        if name not in declared.indexes and (stored is None or name in stored.indexes):
            yield abandoned_index(name, why)


def abandoned_index(name: str, why: str) -> Difference:
    """Return the difference that reports an index which is in use, and which this release cannot maintain."""
    reason = (
        f"this release cannot maintain the index ({why}), so its write stops the queries of the release before, and "
        "its writes too if the index is unique. First deploy one that does not query it"
    )
    return Difference(Change.INDEX_ABANDONED, name, reason)


def _index_form(description: Description, name: str) -> object:
    """Return an index with the types of its parts, without what an earlier version of pytikv did not describe."""
    index = description.indexes.get(name)
    if index is None:
        return None
    types = {name: field.schema for name, field in description.fields.items()} | dict(description.properties)
    return index, [description.type_text(types.get(part.field, {})) for part in index.parts]


def has_same_expiry(stored: Description, declared: Description) -> bool:
    """Tell whether two descriptions have the same expiry field, allowing for renames, or both have none."""
    if stored.expires is None or declared.expires is None:
        return stored.expires == declared.expires
    pairs = Matching(stored, declared).top.pairs
    return any((old.name, new.name) == (stored.expires, declared.expires) for old, new in pairs)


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


def _of_updated(old: str | None, new: str | None, names: dict[str, str]) -> Iterator[Difference]:
    if old and old in names and names[old] != new:
        yield Difference(Change.UPDATED_REMOVED, names[old], "is no longer set by each write, so its time goes stale")
    elif new and names.get(old or "") != new:
        yield Difference(Change.UPDATED_ADDED, new)


def _of_refs(stored: Description, declared: Description, names: dict[str, str]) -> Iterator[Difference]:
    before = {tuple(names.get(field, field) for field in ref.fields): ref for ref in stored.refs}
    for new in declared.refs:
        old, name = before.pop(new.fields, None), ", ".join(new.fields)
        if old is None:
            yield Difference(Change.REFERENCE_ADDED, name)
        elif old.parent != new.parent:
            reason = f"referred to table {old.parent!r}, so a value must be a key of both tables until apply has run"
            yield Difference(Change.PARENT_CHANGED, name, reason + ": refer to the new table with a new field")
        elif old.on_delete != new.on_delete:
            reason = f"had on_delete={old.on_delete!r}, which the release before keeps doing until it stops"
            yield Difference(Change.ON_DELETE_CHANGED, name, reason)
    for fields in before:
        yield Difference(Change.REFERENCE_REMOVED, ", ".join(fields))


def _of_ids(old: str | None, new: str | None, evidence: Evidence) -> Iterator[Difference]:
    if new and old != new and (old or evidence.has_rows):
        source = f"the sequence {old!r}" if old else "the program"
        reason = f"ids came from {source}: advance {new!r} past them, or ids are used again"
        yield Difference(Change.IDS_MOVED, "", reason)
    elif old != new:
        yield Difference(Change.IDS_CHANGED)


def _of_others(stored: Description, declared: Description) -> Iterator[Difference]:
    for name in (field.name for field in dataclasses.fields(declared)):
        if name not in COMPARED and getattr(stored, name) != getattr(declared, name):
            yield Difference(Change.OTHER, "", f"{name} has changed, which is not known to be safe")


def stopped_writes(declared: Description, late: Collection[str]) -> Iterator[Difference]:
    """Yield the writes that clients refuse until `apply` builds the `late` indexes after the deployment."""
    for name in late:
        if declared.indexes[name].is_unique:
            reason = (
                "this unique index is built only after the deployment, and until then a client refuses each "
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
