"""What a table remembers of all its releases, beyond the newest description. No I/O.

It is a member of the catalog row, because programs with an earlier version of pytikv keep the members of that row which
they do not know, and replace a description whole.

The catalog's `memory` has these members:

* `retired`: The stored names of removed and renamed fields. `retired` is an object that maps the name of each nested
  record type to a list of these field names. The empty name stands for the row itself. For example, `{"": ["fax"],
  "Address": ["zip"]}` means that the row once had a field `fax`, and that `Address` once had a field `zip`. With
  protobuf, the lists have field numbers such as `#3`.
* `upgrades`: Each version that has had an upgrade function. Suppose that version n is listed, and that a reader has a
  version above n but no upgrade for n. That reader must refuse all rows whose version is n or lower.
* `upgrade_code`: The fingerprint of each upgrade function that may have converted rows.
* `reshaped`: The highest `version=` at which the class gained or lost a field. If `reshaped` is missing, assume the
  version in the description.
* `writers`: The digests of up to 8 *differing writers*, which are writers whose declarations differ from the
  description. A writer that `admission` has admitted does not add its digest.
* `undescribed`: The fields that differing writers have and the description lacks, in the same form as `retired`.
* `ignores_expiry`: Set by a differing writer that does not expire rows in the way that the description says.
* `recoded`: The indexes for which a differing writer has other code than the description records. The writer computes
  the entries of these indexes with its own code.
* `members`: The constants that differing writers have added to enumerations, each with its stored value. An enumeration
  is identified by its record, its field and its first constant, joined by dots. For example, `{"Line.state.OPEN":
  {"LOST": 3}}` adds `LOST` to the field `state` of the nested record `Line`.
* `unrepaired`: The indexes whose entries may need a repair, because code other than that of the description may have
  computed them. `apply` removes an index from this list when it has repaired the index.
* `former_members`: The constants that have been removed from enumerations, and whose values rows may still store. This
  object has the same structure as `members`.
* `sealed`: The digest of the description that `facts` refers to. A writer that does not maintain `facts` must remove
  this member.

When a program stores a new description, it clears `writers`, `undescribed`, `ignores_expiry` and `members`. It moves
the indexes in `recoded` to `unrepaired`. It also adds to `unrepaired` each index whose code differs between the old and
the new description.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from pytikv.model.catalog.row import MAX_WRITERS, CatalogRow
from pytikv.model.description.field_types import MEMBERS, Schema
from pytikv.model.description.matching import TOP, FieldMatch, Matching
from pytikv.model.description.stored_form import digest_of, without_empty
from pytikv.model.description.value import Description, FieldDescription
from pytikv.model.inferred.description.read_code import recoded_indexes
from pytikv.model.records.renames import names_for

Names = Mapping[str, frozenset[str]]
"""Stored names or protobuf numbers of fields, by the name of their record in the stored description."""


class Memory(NamedTuple):
    """The past of one table.

    Attributes:
        retired: The names that fields have had. Rows and backups may still have values under them.
        upgrades: The versions whose rows need an upgrade function.
        undescribed: The fields that programs have written since the description was stored, and that it lacks.
        ignores_expiry: Whether such a program does not expire rows as described.
        writers: The digests of the first few such programs.
        recoded: The indexes whose entries such a program computes with other code.
        unrepaired: The indexes that may have entries of other code from before the description was stored. They are
            kept apart from `recoded`, because a repair does not cover what is written while it runs.
        members: The members that such programs have added to enumerations, with their stored values, by `_place`.
        former_members: Like `members`, those that the description no longer has. Rows may still have their values.
        upgrade_code: The fingerprints of the upgrades that may have converted rows, as in `Description.code`.
        reshaped: The highest version that added or removed a field. A row of a higher version stores all described
            fields. None: the description's own version.
    """

    retired: Mapping[str, frozenset[str]] = {}
    upgrades: frozenset[int] = frozenset()
    undescribed: Mapping[str, frozenset[str]] = {}
    ignores_expiry: bool = False
    writers: frozenset[str] = frozenset()
    recoded: frozenset[str] = frozenset()
    unrepaired: frozenset[str] = frozenset()
    members: Mapping[str, Mapping[str, Any]] = {}
    former_members: Mapping[str, Mapping[str, Any]] = {}
    upgrade_code: Mapping[str, str] = {}
    reshaped: int | None = None

    @staticmethod
    def of(row: CatalogRow) -> Memory:
        """Read the memory from its member of the catalog row."""
        given = {name: held for name, held in row.stored_memory.items() if name in Memory._fields}
        for name in given.keys() & {"upgrades", "writers", "recoded", "unrepaired"}:
            given[name] = frozenset(given[name])
        for name in given.keys() & {"retired", "undescribed"}:
            given[name] = joined_names(given[name].items())
        return Memory(**given)

    def store_in(self, row: CatalogRow) -> None:
        """Replace the member of the catalog row, which stores its sets as sorted lists."""
        held = without_empty(self._asdict())
        # Version 0 is not the same as none.
        if self.reshaped is not None:
            held["reshaped"] = self.reshaped
        row.stored_memory = json.loads(json.dumps(held, default=sorted))

    def reshaped_at(self, stored: Description) -> int:
        """Return the highest version whose rows may lack a field of the stored description."""
        return stored.version if self.reshaped is None else self.reshaped

    def to_repair(self, stored: Description | None, declared: Description) -> frozenset[str]:
        """Return the indexes that may have entries which the declaration's code does not compute."""
        noted = self.recoded | self.unrepaired
        if stored is None:
            return noted
        return noted | recoded_indexes(Matching(stored, declared))

    @property
    def has_room(self) -> bool:
        """Whether `writers` has room for another program."""
        return len(self.writers) < MAX_WRITERS

    def after_write(self, stored: Description, writer: Description, *, is_admitted: bool = False) -> Memory:
        """Return the memory after a write by a program whose description differs from the stored one.

        An admitted writer is not added to `writers`, because `releases` records it.
        """
        matching = Matching(stored, writer)
        added = [(one.old_name, [field.identity for field in one.added]) for one in matching.records]
        pairs, renames = matching.top.pairs, stored.renames
        new_names = [new.identity for old, new in pairs if new.identity not in names_for(old.identity, renames)]
        expiry = [new.name for old, new in pairs if old.name == stored.expires]
        return self._replace(
            retired=joined_names([*self.retired.items(), (TOP, writer.renamed)]),
            upgrades=self.upgrades.union(writer.upgrades),
            undescribed=joined_names([*self.undescribed.items(), *added, (TOP, new_names)]),
            ignores_expiry=self.ignores_expiry or (stored.expires is not None and expiry != [writer.expires]),
            writers=self.writers | {digest_of(writer)} if self.has_room and not is_admitted else self.writers,
            recoded=self.recoded | recoded_indexes(matching),
            members=self._members_after(matching),
            upgrade_code={**writer.upgrade_code, **self.upgrade_code},
            reshaped=self._reshaped(matching),
        )

    def with_members(self, field: FieldMatch, arm: Schema) -> Schema:
        """Return a type within a stored field, with the members that writers have added to it."""
        added = self.members.get(_place(field.record.old_name, field.old, arm))
        if not added:
            return arm
        return {**arm, MEMBERS: {**arm[MEMBERS], **added}}

    def other_members(self, field: FieldMatch, arm: Schema) -> dict[str, Any]:
        """Return the members that a type within a stored field lacks, and other releases have had."""
        place = _place(field.record.old_name, field.old, arm)
        return {**self.members.get(place, {}), **self.former_members.get(place, {})}

    def _former_members(self, matching: Matching) -> dict[str, Mapping[str, Any]]:
        former: dict[str, Mapping[str, Any]] = {}
        for field in matching.fields:
            for old, new in field.arms:
                known = {**self.other_members(field, old), **old.get(MEMBERS, {})}
                gone = {name: value for name, value in known.items() if value not in new.get(MEMBERS, {}).values()}
                if gone and MEMBERS in new:
                    former[_place(field.record.new_name, field.new, new)] = gone
        return former

    def _members_after(self, matching: Matching) -> dict[str, Mapping[str, Any]]:
        members = dict(self.members)
        for field in matching.fields:
            for old, new in field.arms:
                # The first meaning of a name or value stays. A writer with an upgrade may have another one.
                known = self.with_members(field, old).get(MEMBERS, {})
                own = new.get(MEMBERS, {}).items()
                added = {name: value for name, value in own if name not in known and value not in known.values()}
                if known and added:
                    place = _place(field.record.old_name, field.old, old)
                    members[place] = {**members.get(place, {}), **added}
        return members

    def after_storing(self, stored: Description | None, declared: Description) -> Memory:
        """Return the memory after a description has replaced the `stored` one, which may be the same."""
        before = stored or declared
        kept = Memory(
            upgrades=self.upgrades.union(before.upgrades, declared.upgrades),
            unrepaired=self.to_repair(stored, declared),
            upgrade_code={**self.upgrade_code, **before.upgrade_code, **declared.upgrade_code},
        )
        if stored is None:
            return kept._replace(retired=joined_names([*self.retired.items(), (TOP, declared.renamed)]))

        matching = Matching(stored, declared)
        reshaped = self._reshaped(matching)
        if reshaped is None and declared.version != stored.version:
            reshaped = stored.version
        retired = self._retired_after(matching, self.undescribed)
        return kept._replace(retired=retired, former_members=self._former_members(matching), reshaped=reshaped)

    def seen_from(self, before: Description, stored: Description, others: Iterable[Description]) -> Memory:
        """Return the memory to use when a declaration is compared with the class `before` instead of `stored`.

        The fields of `stored` and of `others` that `before` lacks count as retired.
        """
        retired: list[tuple[str, Iterable[str]]] = [*self._retired_after(Matching(stored, before), {}).items()]
        for other in others:
            records = Matching(other, before).records
            retired += [(one.new_name, one.old_fields.keys() - one.new_fields.keys()) for one in records]
        return self._replace(retired=joined_names(retired))

    def removed_names(self, stored: Description, declared: Description) -> Names:
        """Return the retired names that a declaration does not store, by the names of its records."""
        matching = Matching(stored, declared)
        # An undescribed field may be that of a later release.
        retired = self._retired_after(matching, undescribed={})
        removed = {}
        for one in matching.records:
            own = {*one.new_fields, *(() if one.path else declared.renamed)}
            removed[one.new_name] = retired.get(one.new_name, frozenset()) - own
        return joined_names(removed.items())

    def _retired_after(self, matching: Matching, undescribed: Names) -> Names:
        # A nested class may have another name now.
        matched = {name for one in matching.records for name in (one.old_name, one.new_name)}
        gone: list[tuple[str, Iterable[str]]] = [pair for pair in self.retired.items() if pair[0] not in matched]
        for one in matching.records:
            known = {*one.old_fields, *undescribed.get(one.old_name, ())}
            gone.append((one.new_name, known - one.new_fields.keys()))
            gone.append((one.new_name, self.retired.get(one.old_name, ())))
        gone.append((TOP, [*matching.stored.renamed, *matching.declared.renamed]))
        return joined_names(gone)

    def _reshaped(self, matching: Matching) -> int | None:
        if all(one.old_fields.keys() == one.new_fields.keys() for one in matching.records):
            return self.reshaped
        return max(self.reshaped_at(matching.stored), matching.declared.version)


def _place(record: str, field: FieldDescription, arm: Schema) -> str:
    """Name a type by its record, its field and its first member, since a field may contain several enumerations."""
    first = next(iter(arm.get(MEMBERS, ())), "")
    return f"{record}.{field.identity}.{first}"


def joined_names(pairs: Iterable[tuple[str, Iterable[str]]]) -> Names:
    """Join names by their records, and leave out the records without any."""
    joined: dict[str, frozenset[str]] = {}
    for record, names in pairs:
        joined[record] = joined.get(record, frozenset()).union(names)
    return {record: names for record, names in sorted(joined.items()) if names}
