"""What the rows of a table can contain, beyond its stored description. No I/O.

This is the member `facts` of the catalog row, which earlier versions of pytikv leave unchanged. It tells which fields a
row can lack. It also lists the *classes* that have used the table and that differ from the description: they give a
field another type or default, or have further fields. A class that merely has fewer fields puts nothing new into the
rows, so it is not listed. `verdicts` compares a declaration with all listed classes.

The catalog's `facts` has these members:

* `lacking`: The fields of the description that some rows may not store. A field of a nested record is named
  `field/Record/name`. Readers must assume that a row can lack any field if this list is missing, if `memory` has no
  `sealed`, or if `memory` already lists 8 `writers`.
* `filling`, `began`: The fields that a running migration is writing into all rows, and the timestamp at which that
  migration started.
* `unstored`: The fields whose stored values may differ from what programs read, because accepted code, such as a
  validator, changes these values at each read.
* `storing`: The fields in `unstored` that a running migration is rewriting with the values that programs read.
* `classes`: Up to 12 declarations that programs have used on the table, with the oldest first. A declaration is listed
  if it differs from the description in more than what it leaves out. For example, it has a further field or index, or
  gives a field another type or default.
* `lineage`: A bit mask for each field. Bit 0 stands for the class of the table's first description, bit 1 for the next
  class that `apply` has stored, and so on. A bit is set if that class had the field. A class that has the same fields
  as the previous class gets no bit of its own. A nested field is named `field/name`.

Before a writer writes a row without some field, the writer adds that field to `lacking` and removes it from `filling`.
A transaction that writes a row without some field must not commit if `began` has changed while the transaction ran.

Each item of `classes` has the `description` of its declaration, and the digest `code`, which is explained under
Releases. The item's `use` is `reads` or `writes` if the class was admitted, and empty if it has written without a
review. The item's `state` is one of these:

* empty, if the class is newer than the description;
* `retired`, if `apply` has since stored another description, and the class has not been used again;
* `returned`, if the class was used again after it was retired;
* `beside`, if the class belongs to another service that shares the table.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.model.catalog.row import CatalogRow
from pytikv.model.description.field_types import REFERENCE
from pytikv.model.description.matching import TOP, Matching
from pytikv.model.description.stored_form import Stored, encode, fields_in, without_empty
from pytikv.model.description.value import Description, FieldDescription
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.description.changes import Change
from pytikv.model.inferred.description.differences import differences
from pytikv.model.inferred.description.evidence import Place
from pytikv.model.inferred.description.releases import READS, WRITES, described_by, source_digest
from pytikv.model.records.renames import names_for

UNREVIEWED: Final = ""
"""The `use` of a class that has written without a review. For an admitted class it is READS or WRITES."""
RETIRED: Final = "retired"
"""The state of a class that has not been used since `apply` stored another description."""
RETURNED: Final = "returned"
"""The state of a retired class that is in use again, by another service or after a rollback."""
BESIDE: Final = "beside"
"""The state of a class of another service. Only an `apply` of that service retires it."""

Lineage = Mapping[str, int]
"""A bit mask for each field, to save space. Bit n is set if the nth applied class had the field."""

_MAX_CLASSES: Final = 12
_ROOM_FOR_UNREVIEWED: Final = 4
_ONLY_LESS: Final = frozenset(
    {
        *(Change.FIELD_REMOVED, Change.REQUIRED_REMOVED, Change.COMPUTED_REMOVED, Change.INDEX_REMOVED),
        *(Change.REFERENCE_REMOVED, Change.IDS_CHANGED, Change.VERSION_LOWERED, Change.COMPRESSION_CHANGED),
        Change.REVISION_REMOVED,
    }
)


class KnownClass(NamedTuple):
    """A declaration that has been used on the table."""

    code: str
    """The result of `source_digest`."""
    description: Mapping[str, Any]
    """The description as JSON values. It is decoded on demand, because most reads of the catalog row do not need it."""
    use: str = UNREVIEWED
    state: str = ""

    @staticmethod
    def of(description: Description, use: str, state: str = "") -> KnownClass:
        """Return the entry for a declaration, given its description."""
        return KnownClass(source_digest(description), json.loads(encode(description)), use, state)


class Facts(NamedTuple):
    """The facts about the fields of one table."""

    classes: tuple[KnownClass, ...] = ()
    """In the order of their first use."""
    lacking: frozenset[str] | None = None
    """The described fields that a row can lack, named as by `stored_fields`. None: all of them."""
    filling: frozenset[str] = frozenset()
    """The fields that every row will have when the running migration ends, unless a writer omits them meanwhile."""
    began: int = 0
    """When the last migration that fills fields began."""
    unstored: frozenset[str] = frozenset()
    """The fields whose stored values may differ from what programs read, because accepted code changes them."""
    storing: frozenset[str] = frozenset()
    """The `unstored` fields that the running migration rewrites with the values that programs read."""
    lineage: Mapping[str, int] = {}
    """Which applied classes had each field. The keys come from `lineage_names`."""

    @staticmethod
    def of(row: CatalogRow) -> Facts:
        """Decode the member `facts` of the catalog row."""
        held = row.stored_facts
        classes = tuple(KnownClass(*(one[name] for name in KnownClass._fields)) for one in held.get("classes", ()))
        of_code: dict[str, Any] = {name: frozenset(held.get(name, ())) for name in ("unstored", "storing")}
        facts = Facts(classes, began=held.get("began", 0), lineage=held.get("lineage", {}), **of_code)
        lacking = None if held.get("lacking") is None else frozenset(held["lacking"])
        return facts._replace(lacking=lacking, filling=frozenset(held.get("filling", ())))

    def store_in(self, row: CatalogRow) -> None:
        """Replace the member of the catalog row."""
        held = without_empty(self._asdict() | {"classes": [one._asdict() for one in self.classes]})
        # An empty `lacking` must be stored too, because a missing one means that rows can lack any field.
        if self.lacking is not None:
            held["lacking"] = self.lacking
        row.stored_facts = json.loads(json.dumps(held, default=sorted))

    # --- which fields a row can lack ----------------------------------------------------------------------------------

    @property
    def knows_rows(self) -> bool:
        """Whether the facts promise that rows have some fields, so that writers must report the fields they omit."""
        return self.lacking is not None or bool(self.filling)

    def filled(self, stored: Description) -> frozenset[str]:
        """Return the fields that every row stores."""
        return frozenset() if self.lacking is None else stored_fields(stored) - self.lacking

    def gaps(self, stored: Description, writer: Description) -> frozenset[str]:
        """Return a writer's *gaps*: the fields that it may omit, although every row is thought to have them."""
        if writer is stored or not self.knows_rows:
            return frozenset()
        return (self.filled(stored) | self.filling) - stored_fields(writer)

    def with_gaps(self, gaps: frozenset[str]) -> Facts:
        """Return the facts after a row may have been written without some fields."""
        return self._replace(lacking=None if self.lacking is None else self.lacking | gaps, filling=self.filling - gaps)

    def after_filling(self, stored: Description) -> Facts:
        """Return the facts after a migration has passed all rows."""
        if not self.filling:
            return self
        return self._replace(lacking=stored_fields(stored) - self.filled(stored) - self.filling, filling=frozenset())

    def filled_places(self, stored: Description, declared: Description) -> frozenset[Place]:
        """Return the fields of a declaration that every row stores."""
        filled, places = self.filled(stored), list(_places(declared))
        lacking = {place for place, _, names in places if filled.isdisjoint(names)}
        return frozenset(place for place, _, _ in places) - lacking

    def with_unstored(self, fields: Collection[str]) -> Facts:
        """Return the facts with some fields added to `unstored`."""
        return self._replace(unstored=self.unstored.union(fields), storing=self.storing.difference(fields))

    # --- which classes have been used ---------------------------------------------------------------------------------

    def described(self, stored: Description) -> list[tuple[KnownClass, Description]]:
        """Return the classes with their decoded descriptions. A damaged entry is skipped, so it stops no program."""
        found = []
        for one in self.classes:
            with contextlib.suppress(SchemaError):
                found.append((one, described_by(one.description, stored.place)))
        return found

    def other_services(self, stored: Description) -> list[Description]:
        """Return the classes with which other services write."""
        beside = self._replace(classes=tuple(one for one in self.classes if (one.state, one.use) == (BESIDE, WRITES)))
        return [its for _, its in beside.described(stored)]

    def in_use(self, stored: Description) -> list[Description]:
        """Return the described class, and the admitted ones that `apply` has not retired."""
        others = [its for one, its in self.described(stored) if one.use != UNREVIEWED and one.state != RETIRED]
        return [stored, *others]

    def removed_by(self, stored: Description, declared: Description) -> frozenset[str]:
        """Return the fields that a declaration has removed from its own earlier class, named as in `lineage`."""
        return removed_by(extended(self.lineage, lineage_names(stored)), lineage_names(declared))

    def with_earlier(self, stored: Stored) -> Facts:
        """Add the classes that pytikv 0.3.0 has noted beside the description."""
        earlier = []
        with contextlib.suppress(LookupError, TypeError):
            earlier += [(one["description"], WRITES) for one in stored.releases.get("newest", ())]
        if reader := stored.releases.get("reader"):
            earlier.append((reader, READS))

        facts = self
        for held, use in earlier:
            with contextlib.suppress(SchemaError):
                facts = facts.after_use(stored.description, described_by(held, stored.description.place), use)
        return facts

    def after_use(self, stored: Description, declared: Description, use: str, *, is_first: bool = False) -> Facts:
        """Return the facts after a program has used the table.

        When the list is full, only the first use of a release (`is_first`) may evict a class that is not retired.
        Otherwise programs could evict each other's classes forever, for example if a default differs at each start.
        """
        new = KnownClass.of(declared, use)
        if own := next((one for one in self.classes if one.code == new.code), None):
            strongest = max(own.use, use, key=(UNREVIEWED, READS, WRITES).index)
            new = own._replace(use=strongest, state=RETURNED if own.state == RETIRED else own.state)
            return self._replace(classes=tuple(new if one is own else one for one in self.classes))

        live = [pair for pair in self.described(stored) if pair[0].state != RETIRED]
        if not is_first and len(live) >= (_ROOM_FOR_UNREVIEWED if use == UNREVIEWED else _MAX_CLASSES):
            return self
        if new.code == source_digest(stored) or _covers(stored, declared):
            return self
        if any(one.use in (WRITES, use) and _covers(described, declared) for one, described in live):
            return self
        # Drop the classes that the latest writer covers. That writer's class stays even if the new class covers it,
        # because `plan` still compares the two.
        latest = [described for one, described in live if one.use == WRITES][-1:]
        covered = [one for one, its in live if any(other is not its and _covers(other, its) for other in latest)]
        return self._with_classes([*(one for one in self.classes if one.state or one not in covered), new])

    def after_storing(self, stored: Description, declared: Description) -> Facts:
        """Return the facts after a description has replaced the `stored` one, which may be the same."""
        older = [pair for pair in self.described(stored) if pair[0].state]
        newer = [pair for pair in self.described(stored) if not pair[0].state]
        services = _other_services(stored, [pair for pair in older if pair[0].use == WRITES], declared)
        kept, code = list[KnownClass](), source_digest(declared)
        for one, its in [*older, (KnownClass.of(stored, WRITES), stored), *newer]:
            # An unreviewed class can be dropped, because `memory` keeps the names of its fields.
            if one.code != code and one.use != UNREVIEWED and not _covers(declared, its):
                is_beside = one.state != RETIRED and any(_belongs_to(other, its, declared) for other in services)
                kept.append(one._replace(state=BESIDE if is_beside else RETIRED))
        facts = self._with_classes(kept)
        described = stored_fields(declared)
        lacking = None if self.lacking is None else described - self.filled(stored)
        lineage = extended(extended(self.lineage, lineage_names(stored)), lineage_names(declared))
        return facts._replace(lacking=lacking, filling=self.filling & described, lineage=lineage)

    def _with_classes(self, classes: list[KnownClass]) -> Facts:
        while len(classes) > _MAX_CLASSES:
            classes.remove(min(classes, key=lambda one: (one.state != RETIRED, one.state == BESIDE)))
        return self._replace(classes=tuple(classes))


def _other_services(
    stored: Description, older: list[tuple[KnownClass, Description]], declared: Description
) -> list[Description]:
    """Return the applied classes of other services.

    The declaration is taken as the next release of the class that shares most of its fields. A class of another service
    shares fewer fields with it, and has fields of its own. So two services can be told apart once they have applied
    their releases alternately.
    """
    followed = max([stored, *(its for _, its in reversed(older))], key=lambda its: len(_shared(declared, its)))
    applied = [stored, *(its for one, its in older if one.state == BESIDE)]
    return [
        its
        for its in applied
        if _shared(declared, its) < _shared(declared, followed)
        and its.fields.keys() - _shared(its, declared) - _shared(its, followed)
    ]


def _belongs_to(service: Description, one: Description, declared: Description) -> bool:
    """Tell whether the class `one` is a release of another `service`, and not of the declaration's service.

    It then shares a field with `service` that the declaration lacks, and shares no field with the declaration alone.
    """
    has_theirs = _shared(one, service) - _shared(one, declared)
    return bool(has_theirs) and _shared(declared, one) <= _shared(declared, service)


def _shared(one: Description, other: Description) -> set[str]:
    """Return the fields of one class that another has too."""
    return {old.name for old, _ in Matching(one, other).top.pairs}


def _covers(whole: Description, part: Description) -> bool:
    """Tell whether the class `part` differs from `whole` only in what it leaves out."""
    return all(one.change in _ONLY_LESS for one in differences(whole, part))


def stored_fields(writer: Description) -> frozenset[str]:
    """Return the fields that a class stores in each row or record that it writes.

    A field of a nested record is named like `lines/Line/price`, after the field of the row that contains the record.
    """
    # A message leaves out its defaults, and an upgrade function may return anything.
    if writer.codec == "protobuf" or writer.upgrades:
        return frozenset()
    return frozenset(name for _, field, names in _places(writer) if not field.may_be_absent for name in names)


def extended(lineage: Lineage, names: Collection[str]) -> Lineage:
    """Return the lineage after a class with some fields was applied."""
    count = max(lineage.values(), default=0).bit_length()
    if _fields_of(lineage, count - 1) == set(names):
        return lineage
    return {name: lineage.get(name, 0) | (name in names) << count for name in sorted({*lineage, *names})}


def removed_by(lineage: Lineage, names: Collection[str]) -> frozenset[str]:
    """Return the fields that a class with the fields `names` has removed.

    A field counts as removed if the class lacks it, and every possible predecessor of the class had it. Programs have
    no names, so a declaration is known only by its fields. If it could just as well descend from a class from before a
    field was added, that field may belong to another service.
    """
    removed = set()
    for name in lineage.keys() - names:
        last = lineage[name].bit_length() - 1
        # Start with all classes up to the last one that had this field. A possible predecessor must have every field
        # that this last class shares with `names`.
        candidates = (2 << last) - 1
        for shared in _fields_of(lineage, last).intersection(names):
            candidates &= lineage[shared]
        if not candidates & ~lineage[name]:
            removed.add(name)
    return frozenset(removed)


def _fields_of(lineage: Lineage, number: int) -> set[str]:
    return {name for name, mask in lineage.items() if mask >> number & 1}


def lineage_names(description: Description) -> frozenset[str]:
    """Return all names under which a class stores values, such as `lines` and `lines/price`.

    The names of nested classes are left out, because they may differ between programs.
    """
    paths = [name.split("/") for _, _, names in _places(description) for name in names]
    return frozenset(f"{path[0]}/{path[-1]}" if len(path) > 1 else path[0] for path in paths)


def lineage_names_of(declared: Description, record: str, name: str) -> set[str]:
    """Return the `lineage_names` that a field would have in one of the records of a declaration."""
    if record == TOP:
        return {name}
    around = [field for field in declared.fields.values() if record in _records_in(declared, field.schema)]
    return {f"{field.stored_name}/{name}" for field in around}


def _places(description: Description) -> Iterator[tuple[Place, FieldDescription, list[str]]]:
    """Yield the fields at any depth, each with the names that it has in `Facts.lacking`."""
    renames = description.renames
    for field in description.fields.values():
        names = names_for(field.stored_name, renames)
        yield (TOP, field.stored_name), field, names
        for record in _records_in(description, field.schema):
            for inner in fields_in(description.definitions[record]):
                yield (record, inner.stored_name), inner, [f"{name}/{record}/{inner.stored_name}" for name in names]


def _records_in(description: Description, schema: Mapping[str, Any]) -> list[str]:
    """Return the names of the records that a type contains, at any depth."""
    found: list[str] = []
    texts = [json.dumps(schema)]
    # The list grows while it is searched.
    for text in texts:
        for name, definition in description.definitions.items():
            if name not in found and json.dumps(REFERENCE + name) in text:
                found.append(name)
                texts.append(json.dumps(definition))
    return [name for name in found if "properties" in description.definitions[name]]
