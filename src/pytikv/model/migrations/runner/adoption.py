"""Refuse to adopt a table if the migration's schema would lose or misread its data. Nothing here writes.

The catalog row and the stored description of the class say what the table contains. Earlier versions of pytikv did not
always keep them complete, so the rows are read too, before the schema is enforced for any writer. `finish` checks the
rows again, after the last writer with an earlier version has stopped.
"""

import dataclasses
import datetime
import functools
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.codec.tuples import prefix_range
from pytikv.model.binding.automatic.additions import without_rules
from pytikv.model.binding.automatic.legacy import (
    LegacyMetadata,
    described_fields,
    fields_for,
    omitted_options,
    type_conflicts,
)
from pytikv.model.binding.automatic.legacy_messages import check_numbers
from pytikv.model.binding.automatic.legacy_types import comparable, without_records
from pytikv.model.binding.binding import shared_rows
from pytikv.model.binding.constraints import Constraints
from pytikv.model.errors import RowError, SchemaError, shown
from pytikv.model.migrations.principles import UNLESS_RESET, Principle
from pytikv.model.migrations.runner.catalog_rows import link_of
from pytikv.model.migrations.runner.conversions import PendingConversions
from pytikv.model.migrations.runner.earlier_defaults import EarlierDefaults
from pytikv.model.migrations.runner.scans import RowTest, Scan
from pytikv.model.migrations.runner.tasks import Kind, Task
from pytikv.model.migrations.runner.undeclared_keys import names_in, nested_records, undeclared_keys_in
from pytikv.model.migrations.runner.upgrading import RowUpgrade
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.data import Backfill, Run
from pytikv.model.migrations.steps.fields import AlterField, DropField, SetMissing
from pytikv.model.migrations.steps.tables import CreateTable
from pytikv.model.reflection.from_schema import description_of
from pytikv.model.rows.expiry import is_expired
from pytikv.model.schema.catalog import groups
from pytikv.model.schema.catalog.index_forms import IndexForm, difference
from pytikv.model.schema.catalog.row import READY, CatalogRow
from pytikv.model.schema.catalog.stored_description import read_stored
from pytikv.model.schema.catalog.stored_schema import read_schema
from pytikv.model.schema.definition.description import Description, FieldDescription
from pytikv.model.schema.definition.field_types import TOP
from pytikv.model.schema.definition.fields import Field, Record, definitions_in
from pytikv.model.schema.definition.fit import fit, in_names_of, type_conflict
from pytikv.model.schema.definition.schema import FIELD_OPTIONS, StoredSchema
from pytikv.model.schema.definition.subtypes import includes
from pytikv.model.schema.definition.text import type_text
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import UpgradeFunction, plain_fields
from pytikv.model.storage.walk import Found, Pace
from pytikv.model.upkeep.entry_owners import EntryOwners
from pytikv.model.upkeep.table_job import TableJob

logger: Final = logging.getLogger("pytikv")

Requirement = Literal["nothing", "readable", "types", "rules"]
"""What stored values must satisfy: nothing, being decodable for a Backfill, the types, or types and checks."""

Functions = Mapping[int, UpgradeFunction]
"""The `upgrade` of a `CreateTable`."""

_REPAIRS: Final = (Backfill, Run, AlterField, SetMissing, DropField)


async def read_past(reader: Reader, schema: StoredSchema) -> LegacyMetadata:
    """Read what the database stores about a table without migrations: catalog row, class description and schema.

    `schema` only locates the table. Raises SchemaError.
    """
    row, stored = CatalogRow.decode(await reader.get(schema.place.catalog_key)), await read_stored(reader, schema.place)
    automatic = await read_schema(reader, schema.place) if row.is_automatic else None
    return LegacyMetadata(schema.place, row, stored, automatic)


def first_repair(adoption: Task, tasks: Sequence[Task]) -> MigrationStep | None:
    """Return the first step that may correct invalid rows of the table that `adoption` adopts, or None.

    Only the steps among `tasks` that are in `before` of the same migration count.
    """
    for task in tasks:
        is_in_time = task.kind is Kind.STEP and task.file == adoption.file and not task.is_after
        if is_in_time and adoption.place in task.places and isinstance(task.step, _REPAIRS):
            return task.step
    return None


async def check_adoption(
    db: AsyncTransactionClient, step: CreateTable, repair: MigrationStep | None, pace: Pace, *, is_last: bool
) -> bool:
    """Raise SchemaError unless `step` can adopt the existing table. Return True if rows need `step.upgrade` first.

    In that case the checks apply to the upgraded rows. `repair` is a step of the same migration that may correct
    invalid rows, so that fewer rows are refused. `is_last` says that no migration follows.
    """
    schema = step.schema
    past = await read_past(await db.snapshot(), schema)
    refusal = f"{step.migration} cannot adopt table {schema.name!r}, which is unchanged"
    advice = (
        "Make this migration from the deployed classes of all services, and leave changes to a later one. If it has "
        "those classes, and only some older rows differ, rewrite these rows first"
    )
    reason = "; ".join(_differences(schema, past, step.upgrade))
    if past.schema is not None:
        advice = "Write the migration again with pytikv schema make initial --from-store, and leave changes to the next"
    upgrade = step.upgrade if not reason and await _has_due_rows(db, step, past, pace) else {}
    # These rows get their own error, because the advice to rewrite them would lose the conversion.
    if not reason and (unconverted := await _unconverted_rows(db, schema, past, upgrade, pace)):
        raise SchemaError(Principle.ONE_HISTORY.cite(f"{refusal}: {unconverted}"))
    reason = reason or await _faults_of_rows(db, schema, past, upgrade, repair, pace)
    # An upgrade builds all indexes again.
    if not reason and not upgrade:
        reason = await _CodedIndexes(db, shared_rows(schema), pace, None).difference(past.row)
    if not reason:
        _warn_of_new_fields(schema, _of_writers(past))
        return bool(upgrade)
    # A later release may have written the table before any `apply`.
    raise Principle.ONE_HISTORY.refusal(f"{refusal}: {reason}", advice, "" if is_last else UNLESS_RESET)


async def _scan(db: AsyncTransactionClient, schema: StoredSchema, make_test: Callable[[], RowTest], pace: Pace) -> str:
    return await Scan(db, schema, make_test, pace, None).faults_in([prefix_range(schema.place.rows_head)])


async def _has_due_rows(db: AsyncTransactionClient, step: CreateTable, past: LegacyMetadata, pace: Pace) -> bool:
    test = functools.partial(_is_not_due, step.schema, step.upgrade, past)
    return bool(step.upgrade and await _scan(db, step.schema, test, pace))


def _is_not_due(schema: StoredSchema, functions: Functions, past: LegacyMetadata) -> RowTest:
    upgrade = RowUpgrade(schema, functions, past)

    def test(row: StoredRow) -> None:
        if upgrade.is_due(row):
            raise RowError("it needs an upgrade")

    return test


def _after_upgrade(
    schema: StoredSchema, functions: Functions, past: LegacyMetadata, make_test: Callable[[LegacyMetadata], RowTest]
) -> RowTest:
    """Return a row test that converts each row with the upgrade `functions`, and tests the result."""
    if not functions:
        return make_test(past)
    upgrade = RowUpgrade(schema, functions, past)
    # With text keys, the upgrade does what is left of a `migrate`.
    work = {} if schema.place.is_text else past.row.work
    test = make_test(dataclasses.replace(past, row=dataclasses.replace(past.row, work=work)))
    return lambda row: test(upgrade.converted(row))


async def _unconverted_rows(
    db: AsyncTransactionClient, schema: StoredSchema, past: LegacyMetadata, upgrade: Functions, pace: Pace
) -> str:
    """Describe the rows that would still have an old version after the `upgrade` functions have run, or return ""."""
    test = functools.partial(PendingConversions, schema)
    if not upgrade and not test(past).are_expected:
        return ""
    return await _scan(db, schema, functools.partial(_after_upgrade, schema, upgrade, past, test), pace)


def _of_writers(past: LegacyMetadata) -> Description | None:
    """Return the description of the fields that the running application writes, if one is stored."""
    return past.description if past.schema is None else description_of(past.schema)


def _warn_of_new_fields(schema: StoredSchema, described: Description | None) -> None:
    """Warn of each field that `schema` requires, but that the running application's class, `described`, lacks.

    A scan would not reveal such a field if the table is empty.
    """
    if described is None:
        return
    known = {field.name for field in fields_for(schema, described).values()}
    new = [name for name, field in schema.fields.items() if field.is_required and name not in known]
    if new:
        logger.warning(
            "the migration that adopts table %r requires %s, which the table's class has lacked so far. From apply on, "
            "a release with that class cannot add rows: give these fields a missing value",
            schema.name,
            ", ".join(map(repr, new)),
        )


async def _faults_of_rows(
    db: AsyncTransactionClient,
    schema: StoredSchema,
    past: LegacyMetadata,
    upgrade: Functions,
    repair: MigrationStep | None,
    pace: Pace,
) -> str:
    """Describe the rows that prevent an adoption, or return "". Only warn of rows that can wait until `finish`."""
    now = (await db.current_timestamp()).datetime

    async def faults(requirement: Requirement) -> str:
        test = functools.partial(EarlierRows, schema, requirement=requirement, now=now)
        return await _scan(db, schema, functools.partial(_after_upgrade, schema, upgrade, past, test), pace)

    # A table whose rows all fit is read only once.
    reason = await faults("rules")
    # A row that a function leaves unreadable would have lost its old values.
    least = "types" if upgrade else _least_requirement(schema, past, repair)
    if not reason or (least == "types" and not schema.checks):
        return reason
    if reason := await faults(least):
        return reason
    logger.warning(
        "some rows of table %r break a check or a type of the migration that adopts it. From apply on, all writes must "
        "satisfy them, and finish fails until the rows are corrected. table.check(db) lists the rows",
        schema.name,
    )
    return ""


def _least_requirement(schema: StoredSchema, past: LegacyMetadata, repair: MigrationStep | None) -> Requirement:
    if repair is not None:
        return "readable" if isinstance(repair, Backfill) else "nothing"
    if _fits_running_release(schema, past):
        # The running release can write such rows, and its validators may repair the older ones that it reads.
        return "nothing"
    # A row may be older than a check that the running release already has, and all releases can read it.
    return "types"


def _fits_running_release(schema: StoredSchema, past: LegacyMetadata) -> bool:
    """Return True if `schema` accepts the rows that the running release writes, judging by its stored class."""
    written_by = _of_writers(past)
    if written_by is None:
        return False
    described = dict(described_fields(written_by))
    # An automatic schema has been enforced for every class since it was stored.
    newer = [] if past.schema else past.newer_classes
    newest = described | dict(pair for one in newer for pair in described_fields(one))
    nested = [Record.of(arm) for field in schema.fields.values() for arm in definitions_in(field.type).values()]
    for name, record in [(TOP, schema.record), *((one.name, one) for one in nested)]:
        for field in record.fields.values():
            if field.is_required and not _matches(described, name, field):
                return False
            # The fields of nested records are compared one by one.
            allowed = without_records(field.type)
            written = [comparable(one.schema) for one in _matches(newest, name, field)]
            if written and not any(includes(allowed, one) for one in written):
                return False
    return True


def _matches(known: Mapping[tuple[str, str], FieldDescription], record: str, field: Field) -> list[FieldDescription]:
    """Return the stored descriptions that may refer to `field` of the class called `record`.

    `known` maps (class name, stored field name) to a description.
    """
    names = {name for name, _ in known}
    # A nested class may have been renamed, so that only the names of its fields are left to compare.
    records = {record} if record in names else names - {TOP}
    return [one for (name, stored), one in known.items() if name in records and stored in field.stored_names]


# --- the catalog row and the description ------------------------------------------------------------------------------


def _differences(schema: StoredSchema, past: LegacyMetadata, upgrade: Functions) -> Iterator[str]:
    row, described, automatic = past.row, past.description, past.schema
    if automatic is not None:
        yield from _of_automatic_schema(schema, automatic)
    yield from _of_keys(schema, row)
    yield from _of_links(schema, row)
    written = set(row.stored_memory.get("undescribed", {}).get(TOP, ()))
    if described is not None:
        # The functions may remove or convert any field of an older class. The rows show what they leave.
        if described.version > max(upgrade, default=-1):
            written.update(field.identity for field in described.fields.values())
            yield from type_conflicts(schema, past, described)
        yield from _of_description(schema, row, described)
    reserved = {one.stored_name for one in schema.dropped} if schema.codec == "protobuf" else set[str]()
    for name in sorted(written - names_in(schema.record) - schema.tag.keys() - reserved):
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
            yield f"it leaves out the index {name!r} (if no class declares it, call table.drop_index(db, {name!r}))"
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
        if own is None and (row.trusts(link) or not row.schema or row.is_automatic):
            yield f"it leaves out the reference of {link.name!r} to table {link.target.place.name!r}"
        elif own is not None and own.on_delete != link.on_delete:
            yield f"the reference of {link.name!r} has on_delete={link.on_delete!r} in the database"


def _of_description(schema: StoredSchema, row: CatalogRow, described: Description) -> Iterator[str]:
    if described.codec != schema.codec:
        yield f"the rows have the codec {described.codec!r}"
    if described.version > schema.version:
        yield f"it leaves out version={described.version}"
    if row.stored_memory.get("ignores_expiry"):
        # A later class has written the table without the described expiry.
        described = dataclasses.replace(described, expires=None)
    yield from (f"it leaves out {option}" for option in omitted_options(schema, described))


def _of_automatic_schema(schema: StoredSchema, stored: StoredSchema) -> Iterator[str]:
    """Yield what `schema` omits or contradicts of the automatic schema `stored`, whose classes must go on working."""
    if omitted := [name for name, field in stored.fields.items() if field.stored_name not in names_in(schema.record)]:
        yield from (f"it leaves out the field {name!r}" for name in omitted)
        return
    for name, field in stored.fields.items():
        if (own := schema.fields.get(name)) and (reason := type_conflict(field, own.type)):
            yield f"the field {name!r} has the type {type_text(field.type)} in the database, and {reason}"
    if stored.codec != schema.codec:
        yield f"the rows have the codec {stored.codec!r}"
    try:
        view = fit(without_rules(stored), schema)
    except SchemaError:
        yield "its fields or its key are not those of the stored schema"
        return
    for own, field, _ in view.record.fields:
        if not set(own.stored_names) <= set(field.stored_names):
            yield f"it stores the field {own.name!r} under another name"
    renamed = in_names_of(stored, schema)
    for option in (*FIELD_OPTIONS, "ids"):
        if getattr(renamed, option) not in (None, getattr(schema, option)):
            yield f"it leaves out {option}={getattr(stored, option)!r}"
    for name, check in renamed.checks.items():
        if check not in schema.checks.values():
            yield f"it leaves out the check {name!r}"
    if stored.version > schema.version:
        yield f"it leaves out version={stored.version}"


# --- the rows ---------------------------------------------------------------------------------------------------------


class EarlierRows:
    """A callable that tests whether an existing row allows the adoption of its table with `schema`.

    The schema must declare every field of the row, and read it as before. The values must also meet `requirement`,
    unless the row has expired by `now`, because nobody could correct such a row.
    """

    def __init__(
        self, schema: StoredSchema, past: LegacyMetadata, requirement: Requirement, now: datetime.datetime | None = None
    ) -> None:
        row, described = past.row, past.description
        self._schema = schema
        self._rows = shared_rows(schema)
        self._constraints = Constraints(schema if requirement == "rules" else schema.replace(checks={}))
        self._requirement = requirement
        self._now = now
        self._knows_key = bool(row.rows)
        self._known = names_in(schema.record).union(schema.tag, (one.stored_name for one in schema.dropped))
        self._check_converted = PendingConversions(schema, past)
        self._defaults = EarlierDefaults(schema, past)
        self._nested: list[Field] = []
        # Only a description tells whether nested records may have members that are no fields.
        if described and not any(one.get("additionalProperties") for one in described.definitions.values()):
            self._nested = list(filter(nested_records, schema.fields.values()))

    def __call__(self, row: StoredRow) -> None:
        """Raise RowError if `row` prevents the adoption."""
        self._check_converted(row)
        if self._schema.codec == "protobuf" and not self._schema.has_extras:
            check_numbers(self._known, map(self._rows.codec.unframed, row.values))
        members = plain_fields(self._rows.codec, self._rows.records, row.values)
        for name in self._unknown(members):
            raise RowError(
                f"it stores the field {name!r}, which the migration leaves out. Declare it there, and drop it in a "
                "later migration"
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
        if self._requirement == "readable":
            self._rows.codec.decode(row.values)
        elif self._requirement != "nothing":
            self._constraints.check_stored(row.values)

    def _is_expired(self, row: StoredRow) -> bool:
        if self._now is None or self._schema.expires is None:
            return False
        return is_expired(self._rows.stored.field(row, self._schema.expires), self._now)

    def _unknown(self, members: Mapping[str, Any]) -> Iterator[str]:
        if not self._schema.has_extras:
            yield from sorted(members.keys() - self._known)
        for field in self._nested:
            surplus = undeclared_keys_in(field.type, members.get(field.stored_name), {})
            yield from (f"{field.name}.{one.name}" for one in surplus if not one.is_dropped)

    def _check_key(self, row: StoredRow) -> None:
        layout, names = self._rows.layout, self._schema.key_fields
        fields = self._rows.codec.decode_fields(row.values, names)
        key = tuple(fields[name] for name in names)
        if layout.row_key(layout.encoded_key(key)) != row.row_key and not layout.is_former_key(row.key, key):
            raise RowError("it was stored with another key or other shards")


class _CodedIndexes(TableJob):
    """Compares partial and computed indexes with the rows, because the catalog lacks their Python functions."""

    async def difference(self, row: CatalogRow) -> str:
        """Describe one entry in which a stored partial or computed index differs from the schema's, or return ""."""
        found: list[str] = []

        def add(texts: Sequence[str]) -> None:
            found[:] = [*found, *texts][:1]

        for name in self._schema.indexes:
            if row.indexes.get(name) == READY and _has_code(row.forms.get(name, {})):
                await self._walker().look(self._layout.ranges(None), functools.partial(self._missing, name), add)
                await self._walker().look(self._layout.ranges(name), functools.partial(self._surplus, name), add)
        return "".join(found)

    async def _missing(self, name: str, db: object, snapshot: AsyncSnapshot, found: list[Found]) -> list[str]:
        held = await EntryOwners(self._rows, snapshot, name).of_rows(key for key, _ in found)
        wanted = {entry.key: row_key for row_key, of_row in held.items() for entry in of_row.entries}
        there = await snapshot.batch_get(wanted)
        return [self._text(name, row_key) for key, row_key in wanted.items() if key not in there]

    async def _surplus(self, name: str, db: object, snapshot: AsyncSnapshot, found: list[Found]) -> list[str]:
        claims, values = EntryOwners(self._rows, snapshot, name), dict(found)
        dangling = await claims.dangling(found, trusts_unknown=True)
        return [self._text(name, claims.owner(key, values[key]) or key) for key in dangling]

    def _text(self, name: str, row_key: bytes) -> str:
        key = shown(self._stored.key_to_show(row_key))
        return f"its index {name!r} has other entries than the stored one, as for the row with the key {key}"
