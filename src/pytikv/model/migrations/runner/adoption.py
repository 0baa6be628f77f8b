"""Refuse to adopt a table with a schema that would lose or misread something of it. Nothing here writes.

The catalog row and the description say what the table has. Earlier versions did not always keep them complete, so the
rows are read too. They must fit before the schema binds any writer. `finish` tests them again, after the last writer of
an earlier version.
"""

from __future__ import annotations

import datetime
import functools
import json
import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.catalog import groups
from pytikv.model.catalog.index_forms import IndexForm, difference
from pytikv.model.catalog.row import READY, CatalogRow
from pytikv.model.catalog.stored_description import read_stored
from pytikv.model.description.field_types import CLASS, MEMBERS
from pytikv.model.description.matching import TOP
from pytikv.model.description.value import Description, FieldDescription
from pytikv.model.errors import RowError, SchemaError, shown
from pytikv.model.managed.constraints import Constraints
from pytikv.model.migrations.runner.catalog_rows import link_of
from pytikv.model.migrations.runner.conversions import PendingConversions
from pytikv.model.migrations.runner.earlier_defaults import EarlierDefaults, described_fields, noted_classes
from pytikv.model.migrations.runner.members import names_in, nested_records, surplus_in
from pytikv.model.migrations.runner.scans import Scan, shared_rows
from pytikv.model.migrations.runner.tasks import Kind, Task
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.data import Backfill, Run
from pytikv.model.migrations.steps.fields import AlterField, DropField, SetMissing
from pytikv.model.migrations.steps.tables import CreateTable
from pytikv.model.rows.expiry import is_expired
from pytikv.model.schemas.fields import Field, Record, definitions_in
from pytikv.model.schemas.limits import with_described_limits
from pytikv.model.schemas.schema import FIELD_OPTIONS, StoredSchema
from pytikv.model.schemas.subtypes import conflict, includes
from pytikv.model.schemas.types import Type, arms_of, choice, inner_types, map_records, with_inner_types
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.tuples import prefix_range
from pytikv.model.storage.upgrades import plain_fields
from pytikv.model.storage.walk import Found, Pace
from pytikv.model.upkeep.claims import Claims
from pytikv.model.upkeep.table_job import TableJob

logger: Final = logging.getLogger("pytikv")

Demand = Literal["nothing", "readable", "types", "rules"]
"""How well values must fit a schema: not at all, so that a Backfill can read them, its types, or also its checks."""

_REPAIRS: Final = (Backfill, Run, AlterField, SetMissing, DropField)
_ANY_RECORD: Final[Type] = {"$ref": ""}


class Past(NamedTuple):
    """What the store has recorded about a table without migrations."""

    row: CatalogRow
    description: Description | None


async def read_past(reader: Reader, schema: StoredSchema) -> Past:
    """Read the catalog row and the description of a table. Raises SchemaError."""
    stored = await read_stored(reader, schema.place)
    return Past(CatalogRow.decode(await reader.get(schema.place.catalog_key)), stored.description if stored else None)


def first_repair(adoption: Task, tasks: Sequence[Task]) -> MigrationStep | None:
    """Return the first planned step that may make the rows fit before `finish` checks them, if there is one."""
    for task in tasks:
        is_in_time = task.kind is Kind.STEP and task.file == adoption.file and not task.is_after
        if is_in_time and adoption.place in task.places and isinstance(task.step, _REPAIRS):
            return task.step
    return None


async def check_adoption(
    db: AsyncTransactionClient, step: CreateTable, repair: MigrationStep | None, pace: Pace, *, is_last: bool
) -> None:
    """Raise SchemaError unless a step can take over the stored table of its name. `is_last`: no file follows."""
    schema = step.schema
    past = await read_past(await db.snapshot(), schema)
    refusal = f"{step.migration} cannot adopt table {schema.name!r}, which is unchanged"
    reason = "; ".join(_differences(schema, past))
    # These rows get their own error, because the advice to rewrite them would lose the conversion.
    if not reason and (unconverted := await _unconverted_rows(db, schema, past, pace)):
        raise SchemaError(f"{refusal}: {unconverted}")
    reason = reason or await _faults_of_rows(db, schema, past, repair, pace)
    reason = reason or await _CodedIndexes(db, shared_rows(schema), pace, None).difference(past.row)
    if not reason:
        _warn_of_new_fields(schema, past.description)
        return
    advice = (
        "The file must describe the table as it is, for all its services. Leave changes to a later file, and make "
        "this one with the deployed classes. If it has those, and only some older rows differ, rewrite these rows first"
    )
    if not is_last:
        advice += ". If this is a test store that a later release has written before any `apply`, use a new store"
    raise SchemaError(f"{refusal}: {reason}. {advice}")


async def _unconverted_rows(db: AsyncTransactionClient, schema: StoredSchema, past: Past, pace: Pace) -> str:
    """Describe the rows that await a conversion, or return an empty string."""
    test = functools.partial(PendingConversions, schema, past.row, past.description)
    if not test().are_expected:
        return ""
    return await Scan(db, schema, test, pace, None).faults_in([prefix_range(schema.place.rows_head)])


def _warn_of_new_fields(schema: StoredSchema, described: Description | None) -> None:
    """Warn of required fields that no writer has had. A table without rows gives no other sign of them."""
    if described is None:
        return
    known = {field.name for field in _fields_for(schema, described).values()}
    new = [name for name, field in schema.fields.items() if field.is_required and name not in known]
    if new:
        logger.warning(
            "the file that adopts table %r requires %s, which the table's class has lacked so far. From apply on, a "
            "release with that class cannot add rows: replace it at once, or give these fields a missing value",
            schema.name,
            ", ".join(map(repr, new)),
        )


async def _faults_of_rows(
    db: AsyncTransactionClient, schema: StoredSchema, past: Past, repair: MigrationStep | None, pace: Pace
) -> str:
    """Describe the rows that prevent an adoption. Warn of those that only have to be corrected until `finish`."""
    now = (await db.current_timestamp()).datetime

    async def faults(demand: Demand) -> str:
        test = functools.partial(EarlierRows, schema, past, demand, now)
        return await Scan(db, schema, test, pace, None).faults_in([prefix_range(schema.place.rows_head)])

    # A table whose rows all fit is read only once.
    reason = await faults("rules")
    least = _least_demand(schema, past, repair)
    if not reason or (least == "types" and not schema.checks):
        return reason
    if reason := await faults(least):
        return reason
    logger.warning(
        "some rows of table %r break a check or a type of the file that adopts it. From apply on, all writes must keep "
        "these rules, and finish fails until the rows are corrected. table.check(db) lists them",
        schema.name,
    )
    return ""


def _least_demand(schema: StoredSchema, past: Past, repair: MigrationStep | None) -> Demand:
    if repair is not None:
        return "readable" if isinstance(repair, Backfill) else "nothing"
    if _fits_running_release(schema, past):
        # The running release can write such rows, and its validators may repair the older ones that it reads.
        return "nothing"
    # A row may be older than a check that the running release already has, and all releases can read it.
    return "types"


def _fits_running_release(schema: StoredSchema, past: Past) -> bool:
    """Return True if a schema requires no field that the description lacks, and narrows no type of the newest class."""
    if past.description is None:
        return False
    described = dict(described_fields(past.description))
    newer = noted_classes(schema, past.row, only_newer=True)
    newest = described | dict(pair for one in newer for pair in described_fields(one))
    nested = [Record.of(arm) for field in schema.fields.values() for arm in definitions_in(field.type).values()]
    for name, record in [(TOP, schema.record), *((one.name, one) for one in nested)]:
        for field in record.fields.values():
            if field.is_required and not _matches(described, name, field):
                return False
            # The fields of nested records are compared one by one.
            allowed = map_records(field.type, lambda arm: _ANY_RECORD)
            written = [_comparable(one.schema) for one in _matches(newest, name, field)]
            if written and not any(includes(allowed, one) for one in written):
                return False
    return True


def _matches(known: Mapping[tuple[str, str], FieldDescription], record: str, field: Field) -> list[FieldDescription]:
    """Return the results of `described_fields` that may stand for a field of a record."""
    names = {name for name, _ in known}
    # A nested class may have been renamed, so that only the names of its fields are left to compare.
    records = {record} if record in names else names - {TOP}
    return [one for (name, stored), one in known.items() if name in records and stored in field.stored_names]


def _comparable(described: Type) -> Type:
    """Return a described type in the form of a schema, without the alternatives whose values only a class knows."""
    arms: list[Type] = []
    for arm in arms_of(described):
        is_flag = MEMBERS in arm and arm.get("type") == "integer"
        if "$ref" in arm:
            arms.append(_ANY_RECORD)
        elif "enum" in arm:
            arms += arms_of(choice(arm["enum"]))
        elif CLASS not in arm and not is_flag:
            arms.append(with_inner_types(with_described_limits(arm), list(map(_comparable, inner_types(arm)))))
    return {"anyOf": arms}


# --- the catalog row and the description ------------------------------------------------------------------------------


def _differences(schema: StoredSchema, past: Past) -> Iterator[str]:
    row, described = past
    yield from _of_keys(schema, row)
    yield from _of_links(schema, row)
    written = set(row.stored_memory.get("undescribed", {}).get(TOP, ()))
    if described is not None:
        written.update(field.stored_name for field in described.fields.values())
        yield from _of_description(schema, described)
    for name in sorted(written - names_in(schema.record) - schema.tag.keys()):
        yield f"it leaves out the field {name!r}"


def _of_keys(schema: StoredSchema, row: CatalogRow) -> Iterator[str]:
    declaration = shared_rows(schema).catalog.declaration
    compare = functools.partial(difference, has_field=schema.fields.__contains__, renamed=row.renamed)
    if row.rows and (change := compare(row.rows, declaration.rows)):
        yield f"it has another key or other shards ({change})"
    if lacking := groups.lacking_group(row.rows, declaration.groups, names_in(schema.record)):
        yield f"it has other {lacking}"
    for name in sorted(row.index_states.keys() & row.live()):
        stored, own = row.forms.get(name), declaration.forms.get(name)
        if own is None:
            yield f"it leaves out the index {name!r}"
        elif stored and not _has_code(stored) and (change := compare(stored, own)):
            yield f"its index {name!r} is not the stored one ({change})"
    for name in sorted(row.foreign.keys() & schema.indexes.keys()):
        yield f"the text keys of its index {name!r} belong to table {row.foreign[name]!r}"


def _has_code(form: IndexForm) -> bool:
    return bool(form.get("partial") or form.get("computed"))


def _of_links(schema: StoredSchema, row: CatalogRow) -> Iterator[str]:
    declared = [link_of(schema, ref) for ref in schema.refs]
    for link in row.links_of(schema.place):
        own = link.among(declared)
        # A failed adoption may have added the link itself.
        if own is None and (row.trusts(link) or not row.schema):
            yield f"it leaves out the reference of {link.name!r} to table {link.target.place.name!r}"
        elif own is not None and own.on_delete != link.on_delete:
            yield f"the reference of {link.name!r} has on_delete={link.on_delete!r} in the store"


def _of_description(schema: StoredSchema, described: Description) -> Iterator[str]:
    fields = _fields_for(schema, described)
    if described.codec != schema.codec:
        yield f"the rows have the codec {described.codec!r}"
    if described.version > schema.version:
        yield f"it leaves out version={described.version}"
    if described.ids not in (None, schema.ids):
        yield f"it leaves out ids={described.ids!r}"
    for option in FIELD_OPTIONS:
        if (field := fields.get(getattr(described, option))) and getattr(schema, option) != field.name:
            yield f"it leaves out {option}={field.name!r}"
    for name, field in fields.items():
        stored = described.fields[name].schema
        # A description defines its records elsewhere, and earlier ones describe some types differently.
        if described.has_meanings and "$ref" not in json.dumps(stored) and (reason := conflict(stored, field.type)):
            yield f"the field {name!r} has the type {described.type_text(stored)} in the store, and {reason}"


def _fields_for(schema: StoredSchema, described: Description) -> dict[str, Field]:
    """Return the fields of a schema by their names in a description."""
    own = {name: field for field in schema.fields.values() for name in field.stored_names}
    return {name: own[field.stored_name] for name, field in described.fields.items() if field.stored_name in own}


# --- the rows ---------------------------------------------------------------------------------------------------------


class EarlierRows:
    """A `RowTest`: the schema knows all that a row stores, and reads it as before.

    The values must also meet the `demand`, unless the row has expired by `now`. Nobody could correct such a row.
    """

    def __init__(self, schema: StoredSchema, past: Past, demand: Demand, now: datetime.datetime | None = None) -> None:
        row, described = past
        self._schema = schema
        self._rows = shared_rows(schema)
        self._constraints = Constraints(schema if demand == "rules" else schema.replace(checks={}))
        self._demand = demand
        self._now = now
        self._knows_key = bool(row.rows)
        self._known = names_in(schema.record).union(schema.tag, (one.stored_name for one in schema.dropped))
        self._check_converted = PendingConversions(schema, row, described)
        self._defaults = EarlierDefaults(schema, row, described)
        self._nested: list[Field] = []
        # Only a description tells whether nested records may have members that are no fields.
        if described and not any(one.get("additionalProperties") for one in described.definitions.values()):
            self._nested = list(filter(nested_records, schema.fields.values()))

    def __call__(self, row: StoredRow) -> None:
        """Raise RowError for a row that fails."""
        self._check_converted(row)
        members = plain_fields(self._rows.codec, self._rows.records, row.values)
        for name in self._unknown(members):
            raise RowError(
                f"it stores the field {name!r}, which the file leaves out. Declare it, or first delete its values with "
                f"table.migrate(db, drop=[{name!r}])"
            )
        self._defaults.check(members)
        if not self._knows_key:
            self._check_key(row)
        try:
            self._check_values(row)
        except RowError:
            if not self._is_expired(row):
                raise

    def _check_values(self, row: StoredRow) -> None:
        if self._demand == "readable":
            self._rows.codec.decode(row.values)
        elif self._demand != "nothing":
            self._constraints.check_stored(row.values)

    def _is_expired(self, row: StoredRow) -> bool:
        if self._now is None or self._schema.expires is None:
            return False
        return is_expired(self._rows.stored.field(row, self._schema.expires), self._now)

    def _unknown(self, members: Mapping[str, Any]) -> Iterator[str]:
        if not self._schema.has_extras:
            yield from sorted(members.keys() - self._known)
        for field in self._nested:
            surplus = surplus_in(field.type, members.get(field.stored_name), {})
            yield from (f"{field.name}.{one.name}" for one in surplus if not one.is_dropped)

    def _check_key(self, row: StoredRow) -> None:
        layout, names = self._rows.layout, self._schema.key_fields
        fields = self._rows.codec.decode_fields(row.values, names)
        key = tuple(fields[name] for name in names)
        if layout.row_key(layout.encoded_key(key)) != row.row_key and not layout.is_former_key(row.key, key):
            raise RowError("it was stored with another key or other shards")


class _CodedIndexes(TableJob):
    """The catalog does not know the function or property of an index. So its entries are compared with the rows."""

    async def difference(self, row: CatalogRow) -> str:
        """Describe an entry on which the stored index and the schema disagree, or return an empty text."""
        found: list[str] = []

        def add(texts: Sequence[str]) -> None:
            found[:] = [*found, *texts][:1]

        for name in self._schema.indexes:
            if row.indexes.get(name) == READY and _has_code(row.forms.get(name, {})):
                await self._walker().look(self._layout.ranges(None), functools.partial(self._missing, name), add)
                await self._walker().look(self._layout.ranges(name), functools.partial(self._surplus, name), add)
        return "".join(found)

    async def _missing(self, name: str, db: object, snapshot: AsyncSnapshot, found: list[Found]) -> list[str]:
        held = await Claims(self._rows, snapshot, name).of_rows(key for key, _ in found)
        wanted = {entry.key: row_key for row_key, of_row in held.items() for entry in of_row.entries}
        there = await snapshot.batch_get(wanted)
        return [self._text(name, row_key) for key, row_key in wanted.items() if key not in there]

    async def _surplus(self, name: str, db: object, snapshot: AsyncSnapshot, found: list[Found]) -> list[str]:
        claims, values = Claims(self._rows, snapshot, name), dict(found)
        dangling = await claims.dangling(found, trusts_unknown=True)
        return [self._text(name, claims.owner(key, values[key]) or key) for key in dangling]

    def _text(self, name: str, row_key: bytes) -> str:
        key = shown(self._stored.key_to_show(row_key))
        return f"its index {name!r} has other entries than the stored one, as for the row with the key {key}"
