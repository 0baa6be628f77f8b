"""The `Rows` of a reflected table. They read like those of a declared table, and never write, not even the catalog."""

import dataclasses
import sys
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, NoReturn

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import RowError, SchemaError, read_only
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.framing import VERSION
from pytikv.model.reflection.dicts import DictCodec, DictRecords, Row
from pytikv.model.reflection.from_schema import require_fit, translation_of
from pytikv.model.reflection.messages import ReflectedMessages
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.new_rows import Encoder
from pytikv.model.schema.catalog.index_forms import IndexForm, described_index
from pytikv.model.schema.catalog.leases import Leases, View
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.rules import Rules
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.schema.definition.description import Description
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.stored_description import checksum
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import StoredRows
from pytikv.model.storage.table_schema import DeclaredTable, IndexSchema
from pytikv.model.storage.text_layout import TextLayout


class Reflection(NamedTuple):
    """The metadata of a reflected table. If `description` is only a guess, `missing` says what is unknown."""

    description: Description
    catalog: CatalogRow
    missing: str = ""
    seen: Mapping[str, Sequence[str]] = {}
    """Without a description: the names of the classes that the values of each field have in the first rows."""
    has_others: bool = False
    """Whether rows are known to have members that the description lacks."""
    schema: StoredSchema | None = None
    """The stored schema from which the description was made, if the table has one."""


def key_shape(rows: IndexForm) -> tuple[list[bool], int]:
    """Return the directions of the key's parts and the number of shards, from the catalog's form of the rows."""
    return [field.startswith("-") for field in rows["fields"]], rows.get("shards", 0)


def reflected_rows(reflection: Reflection) -> Rows[Row]:
    """Return the read-only `Rows` for a reflected table."""
    rows = (
        _described_rows(reflection) if reflection.schema is None else _rows_from_schema(reflection, reflection.schema)
    )

    def bind(schema: StoredSchema) -> Rows[Row]:
        require_fit(reflection.description, rows.schema, schema)
        return rows

    rows.bind = bind
    return rows


def _rows_from_schema(reflection: Reflection, stored_schema: StoredSchema) -> Rows[Any]:
    one, catalog = reflection.description, reflection.catalog
    has_extras = one.has_extras or reflection.has_others
    indexes = {name: index for name, index in stored_schema.indexes.items() if name in catalog.live()}
    schema = dataclasses.replace(_without_indexes(one, catalog, one.expires), indexes=indexes)
    if one.descriptor:
        return _rows(reflection, schema, ReflectedMessages(one, stored_schema.record, has_extras=has_extras))
    return _rows(reflection, schema, DictRecords(one, has_extras=has_extras))


def _rows(
    reflection: Reflection, schema: DeclaredTable, records: Records[Any], current: range = range(sys.maxsize)
) -> Rows[Any]:
    """Assemble the `Rows`. `current` has the versions of the rows that need no upgrade."""
    one, make_layout = reflection.description, TextLayout if schema.is_text else Layout
    codec: RowCodec[Any]
    stored: StoredRows[Any]
    if isinstance(records, DictRecords):
        codec = DictCodec(one, records, None if reflection.schema is None else translation_of(reflection.schema))
        layout = make_layout(schema, records, codec)
        stored = _StoredDicts(layout, records, codec, current)
    else:
        codec = RowCodec(records, one.codec, version=one.version, plain=schema.is_text)
        layout = make_layout(schema, records, codec)
        stored = StoredRows(layout, records, codec, None)
    declare = Declaration if reflection.schema is None else _SchemaDeclaration
    own = _Catalog(declare(layout, records, codec, 0), lambda _: _Rules(schema, reflection))
    return Rows(Encoder(records, codec, layout, stored), own)


class _SchemaDeclaration(Declaration):
    def change(self, row: CatalogRow, name: str) -> str:
        # The form of an index keeps the names that its fields had when it was built.
        return ""


def _described_rows(reflection: Reflection) -> Rows[Row]:
    description, catalog, missing, seen, has_others, _ = reflection
    waits_below = max([*catalog.stored_memory.get("upgrades", ()), *description.upgrades], default=-1) + 1
    may_wait = waits_below > catalog.oldest_version(max(catalog.since.values(), default=0))
    has_extras = description.has_extras or may_wait or has_others or bool(missing)
    records: Records[Any]
    # Only a dict can show the version of a row that waits for an upgrade.
    if description.descriptor and not may_wait:
        records = ReflectedMessages(description, None, has_extras=has_extras)
    else:
        records = DictRecords(description, has_extras=has_extras)
        records.plain_cells = frozenset(name for name, classes in seen.items() if _is_of_one_kind(classes))
    return _rows(reflection, _schema(reflection, records), records, range(waits_below, description.version + 1))


def _is_of_one_kind(classes: Sequence[str]) -> bool:
    kinds = set(classes) - {"None"}
    return len(kinds) <= 1 or kinds == {"int", "float"}


def _without_indexes(one: Description, catalog: CatalogRow, expires: str | None) -> DeclaredTable:
    # A later release may have added groups, which its first write has noted in the catalog row.
    groups = dict.fromkeys(catalog.rows.get("groups", ()), ()) | dict(one.groups)
    main = tuple(name for name in one.fields if one.group_of(name) is None)
    return DeclaredTable(one.name, one.key, {}, groups, main, one.shards, one.keys == "text", one.prefix, expires)


def _schema(reflection: Reflection, records: Records[Any]) -> DeclaredTable:
    one, catalog, missing = reflection.description, reflection.catalog, reflection.missing
    schema = _without_indexes(one, catalog, _expiry(one, catalog))
    if schema.is_text and missing:
        return schema  # the text of an entry depends on the type of its field
    # The forms describe the entries, whichever release has built them.
    found = [_index(name, form, schema, records, one.renamed) for name, form in catalog.forms.items()]
    return dataclasses.replace(schema, indexes={index.name: index for index in found if index is not None})


def _expiry(description: Description, catalog: CatalogRow) -> str | None:
    """Return the expiry field, or None if the table has none or a release has stopped using it."""
    if description.expires is None or catalog.stored_memory.get("ignores_expiry"):
        return None
    over_field = [index.name for index in description.indexes.values() if index.parts[0].field == description.expires]
    # Only an application without the expiry can have dropped its index. A copy with text keys has no indexes.
    if catalog.rows and not any(name in catalog.indexes or name in catalog.foreign for name in over_field):
        return None
    return description.expires


def _index(
    name: str, form: IndexForm, schema: DeclaredTable, records: Records[Any], renamed: Mapping[str, str]
) -> IndexSchema | None:
    """Rebuild an index from its catalog `form`, or return None if queries cannot use it without the class."""
    plain = {word: value for word, value in form.items() if word not in ("partial", "covers")}
    index = described_index(name, plain, schema, records, renamed)
    if isinstance(index, str):
        return None
    # Only rows that meet the condition have an entry, so the condition is true for each row that is found by one.
    where = _always if form.get("partial") else None
    return dataclasses.replace(index, covering=tuple(form.get("covers", ())), where=index.condition or where)


def _always(row: Row) -> bool:
    return True


class _StoredDicts(StoredRows[Row]):
    """Decodes rows to dicts. A row whose version is not in `current` is returned as stored, with its version."""

    def __init__(self, layout: Layout, records: DictRecords, codec: DictCodec, current: range) -> None:
        super().__init__(layout, records, codec, None)
        self._body = codec.dicts
        self._current = current
        # A row is decoded as a whole, because its version decides how its fields are read.
        self.has_exact_fields = False
        self.inexact_fields = None

    def record(self, row_key: bytes, values: Sequence[bytes]) -> Row:
        codec, names = self.codec, self._schema.key_fields
        try:
            if codec.is_plain or (version := codec.version_of(values[0])) in self._current:
                row = codec.decode(values)
            else:
                row = self._body.as_stored(list(map(codec.unframed, values))) | {VERSION: version}
            if not all(name in row for name in names):
                row = dict(zip(names, self._layout.key_of_row(row_key), strict=False)) | row
        except RowError as error:
            raise self.named(error, row_key) from error.__cause__
        return row


class _Rules(Rules):
    """Keeps a reflected table usable until the stored table gets another key or further field groups."""

    def __init__(self, schema: DeclaredTable, reflection: Reflection) -> None:
        self._schema = schema
        self._reflection = reflection

    async def fits(self, backend: TxnBackend, view: View) -> bool:
        then, now = self._reflection.catalog.rows, view.row.rows
        has_groups = self._schema.groups.keys() >= set(now.get("groups", ()))
        return has_groups and (not then or not now or key_shape(then) == key_shape(now))

    async def refuse_misfit(self, backend: TxnBackend, view: View) -> None:
        if not await self.fits(backend, view):
            raise SchemaError(
                f"table {self._schema.name!r} now has another key or other field groups: reflect it again"
            )

    def digest(self) -> str:
        return checksum(ascii(self._reflection.description).encode())


class _Catalog(Catalog):
    async def _view(self, backend: TxnBackend, moment: int) -> View:
        view = await Leases.of(backend, self.key).view(backend, moment)
        return view if await self.rules.fits(backend, view) else await self.load(backend)

    async def load(self, backend: TxnBackend) -> View:
        view = await Leases.of(backend, self.key).read(backend)
        await self.rules.refuse_misfit(backend, view)
        return view

    async def report_wrong_entry(self, txn: Reader, index: str) -> None:
        """Ignore a mismatched entry, because the class may have computed it from values that are not stored."""

    def known_write_plan(self, txn: AsyncTransaction) -> NoReturn:
        raise read_only(self._schema.name)
