"""Run the functions of `CreateTable(upgrade=)` on the rows that an earlier version of pytikv has left unconverted.

No process uses the table meanwhile (`apply --stopped`). The indexes are taken out of use before the first row changes,
so that no query reads a stale index after an interruption. The end of the adoption builds them again.

Each converted row stores its new version, so a repeated call skips it. Rows with text keys store no version. For them,
the position of the unfinished `migrate` says which are left, and each transaction advances that position.
"""

import dataclasses
from collections.abc import Mapping, Sequence

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import prefix_range
from pytikv.model.binding.automatic.legacy import MIGRATE_POSITION, LegacyMetadata
from pytikv.model.binding.binding import shared_rows
from pytikv.model.records import wire
from pytikv.model.records.codecs import RowCodec
from pytikv.model.schema.catalog.followed import refuse_followed
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.catalog.row import MISSING, CatalogRow
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.jobs import Walk
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import UpgradeFunction, Upgrades, library_of
from pytikv.model.storage.walk import Found, Pace, repeatable


class RowUpgrade:
    """Applies the upgrade `functions` to single stored rows. No I/O."""

    def __init__(self, schema: StoredSchema, functions: Mapping[int, UpgradeFunction], past: LegacyMetadata) -> None:
        rows = shared_rows(schema)
        renamed = {old: field.name for field in schema.fields.values() for old in field.older_stored_names}
        self._schema = schema
        # The codec of a schema hides the version of a row.
        self._codec = RowCodec(
            rows.records, schema.codec, version=schema.version, renamed=renamed, compress=schema.compress
        )
        used = {*past.row.stored_memory.get("upgrades", ()), *(past.description.upgrades if past.description else ())}
        lost = max(used - functions.keys(), default=-1)
        self._upgrades = Upgrades(
            functions, dataclasses.replace(rows.schema, is_text=False), rows.records, self._codec, lost=lost
        )
        self._position = past.row.work.get(f"{MIGRATE_POSITION}{schema.version}")
        self._groups = [None, *rows.schema.groups]
        self._group_of = {name: field.group for field in schema.fields.values() for name in field.stored_names}

    def is_due(self, row: StoredRow) -> bool:
        """Return True if `row` has an older version that an upgrade function must convert."""
        if self._schema.place.is_text:
            return self._position is not None and row.row_key > self._position
        return self._upgrades.is_due(row.values[0])

    def converted(self, row: StoredRow) -> StoredRow:
        """Return `row` after the upgrade functions, or unchanged if it needs none. Raises RowError."""
        if not self.is_due(row):
            return row
        codec = self._codec
        if self._schema.place.is_text:
            framed = codec.framed(row.values[0], self._schema.version - 1)
            return row._replace(values=[codec.unframed(self._upgrades.applied([framed]))], record=None)
        bodies = self._by_group(codec.unframed(self._upgrades.applied(row.values)))
        return row._replace(values=[codec.framed(body, self._upgrades.version) for body in bodies], record=None)

    def _by_group(self, body: bytes) -> list[bytes]:
        """Split a whole encoded row, `body`, into its main value and one value for each field group."""
        if len(self._groups) == 1:
            return [body]
        if self._schema.codec == "protobuf":
            fields = wire.split(body)
            numbers = [[one for one in fields if self._group_of.get(f"#{one}") == group] for group in self._groups]
            return [wire.join({number: fields[number] for number in held}) for held in numbers]
        import msgspec

        library = library_of(self._codec)
        members = library.decode(body, type=dict[str, msgspec.Raw])
        names = [[one for one in members if self._group_of.get(one) == group] for group in self._groups]
        return [library.encode({name: members[name] for name in held}) for held in names]


async def upgrade_rows(db: AsyncTransactionClient, schema: StoredSchema, upgrade: RowUpgrade, pace: Pace) -> None:
    """Take the table's indexes out of use, and then convert and store all rows that need an upgrade."""
    place, stored = schema.place, shared_rows(schema).stored
    position_name = f"{MIGRATE_POSITION}{schema.version}"

    async def edit_catalog(txn: AsyncTransaction, position: bytes | None) -> None:
        await refuse_followed(txn, place.name, place.catalog_key)
        row = CatalogRow.decode(await txn.get(place.catalog_key))
        for name in row.index_states:
            row.reset(name, MISSING)
        if position is not None:
            row.work[position_name] = max(position, row.work.get(position_name, b""))
        await write_all(txn, {place.catalog_key: row.encode()})

    async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        done = b""
        if place.is_text:
            # A repeated transaction must not convert its rows twice.
            done = CatalogRow.decode(await txn.get(place.catalog_key)).work.get(position_name, b"")
        due = [row for pair in found if pair[0] > done and upgrade.is_due(row := stored.at(*pair))]
        for row in await stored.whole(txn.batch_get, due):
            values = upgrade.converted(row).values
            await write_all(txn, dict(zip(stored.places(row.encoded_key), values, strict=True)))
        if due and place.is_text:
            await edit_catalog(txn, due[-1].row_key)
        return len(due)

    await repeatable(db, edit_catalog, None)
    await Leases.of(backend_of(db), place.catalog_key).wait_for_expiry(backend_of(db))
    in_caller = dataclasses.replace(pace, executor=None, jobs=1 if place.is_text else pace.jobs)
    await Walk(db, in_caller, place=place, calls_program=True).run([prefix_range(place.rows_head)], step)
