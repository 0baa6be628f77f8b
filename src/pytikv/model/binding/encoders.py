"""Encode the rows of a class under a stored schema, with their entries in all indexes of that schema. No I/O.

Entries must match the stored values. If the class's records are known to have exactly these values, the ordinary
`Encoder` takes them from the record. Otherwise `IndirectEncoder` decodes each encoded row again, with a generated
struct.
"""

from collections.abc import Mapping
from typing import Any

from pytikv.model.binding.codec import BoundCodec, groups_in_use, has_stored_values
from pytikv.model.binding.constraints import Constraints
from pytikv.model.binding.messages import MessageCodec
from pytikv.model.binding.structs import struct_of
from pytikv.model.errors import RowError
from pytikv.model.records.bodies import Body
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.rows.new_rows import MAX_KEY, Encoder, NewRow
from pytikv.model.schema.definition.fit import Fit, fit
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import StoredRow, StoredRows
from pytikv.model.storage.table_schema import DeclaredTable, IndexSchema
from pytikv.model.storage.text_layout import TextLayout


def indexed_fields(schema: StoredSchema) -> set[str]:
    """Return the fields from which the index entries of a row are computed."""
    return {field for index in schema.indexes.values() for field in index.read_fields}


def codec_of[R](
    records: Records[R], schema: StoredSchema, view: Fit, body: Body[R] | None = None
) -> BoundCodec[R] | MessageCodec[R]:
    """Return the codec of a class under a schema. `body` is the class's own, if the caller already has it."""
    return MessageCodec(records, schema) if schema.codec == "protobuf" else BoundCodec(records, schema, view, body)


def layout_of(
    records: Records[Any], codec: RowCodec[Any], schema: StoredSchema, view: Fit, indexes: Mapping[str, IndexSchema]
) -> Layout:
    """Return the key layout of `schema` with `indexes`, expressed in the field names of the class."""
    own = {name: declared for declared, name in view.names.items()}
    groups = {
        group: tuple(own[name] for name in schema.groups[group] if name in own) for group in groups_in_use(view, schema)
    }
    table = DeclaredTable(
        name=schema.name,
        key=tuple(part._replace(field=own[part.field]) for part in schema.key),
        indexes=indexes,
        groups=groups,
        main_fields=tuple(declared for declared, name in view.names.items() if not schema.fields[name].group),
        shards=schema.shards,
        is_text=schema.keys == "text",
        prefix=schema.prefix,
        expires=schema.expires and own.get(schema.expires, f"~{schema.expires}"),
        expiry_index=schema.expiry_index,
    )
    return (TextLayout if table.is_text else Layout)(table, records, codec)


def encoder_of[R](
    records: Records[R], codec: RowCodec[R], schema: StoredSchema, view: Fit, *, has_unbuilt_index: bool = False
) -> Encoder[R]:
    """Return the encoder that computes the keys, values and index entries of the class's rows under `schema`.

    It takes the entries from the records if these have exactly the stored values, and otherwise from the encoded rows.
    """
    # The ordinary encoder computes the entries of all indexes, so an unbuilt one would refuse rows that it cannot hold.
    if has_unbuilt_index or not has_stored_values(records, view, indexed_fields(schema)):
        return IndirectEncoder(records, codec, schema, view)
    own = {name: declared for declared, name in view.names.items()}
    layout = layout_of(records, codec, schema, view, {name: one.renamed(own) for name, one in schema.indexes.items()})
    return Encoder(records, codec, layout, _BoundStoredRows(layout, records, codec, schema, view))


class _BoundStoredRows[R](StoredRows[R]):
    """Decodes rows under a stored schema. If the class omits the expiry field, it always decodes whole rows."""

    def __init__(
        self, layout: Layout, records: Records[R], codec: RowCodec[R], schema: StoredSchema, view: Fit
    ) -> None:
        super().__init__(layout, records, codec, None)
        if schema.expires is not None and schema.expires not in view.names.values():
            # Only the whole row tells whether it has expired.
            self.has_exact_fields, self.inexact_fields = False, None


class IndirectEncoder[R](Encoder[R]):
    """Computes index entries from the encoded row, for a class that omits an indexed field or may alter its value.

    A newly encoded row has no index entries until `with_entries` adds them.
    """

    def __init__(self, records: Records[R], codec: RowCodec[R], schema: StoredSchema, view: Fit) -> None:
        layout = layout_of(records, codec, schema, view, {})
        super().__init__(records, codec, layout, _BoundStoredRows(layout, records, codec, schema, view))
        self.is_direct = False
        self._stored_schema = schema
        self._names = view.names
        # No indexed field is in a group, so the struct reads only main values.
        main = schema.replace(fields={name: one for name, one in schema.fields.items() if not one.group}, dropped=())
        struct, declared = struct_of(main, indexed_fields(schema), is_lenient=True)
        its_view = fit(declared, main)
        its_codec = codec_of(struct, main, its_view)
        self.entry_layout = layout_of(struct, its_codec, main, its_view, schema.indexes)
        self.entry_rows = _BoundStoredRows(self.entry_layout, struct, its_codec, main, its_view)

    def with_entries(self, row: NewRow[R], layout: Layout) -> NewRow[R]:
        """Compute the index entries of `row` from its encoded main value, set them in place, and return the row."""
        value = row.puts[row.row_key]
        if row.entries_from == (value, layout):
            return row
        try:
            entries = layout.entries(self.entry_rows.codec.decode_one(value), row.encoded_key, row.key)
        except RowError:
            # If a value has the wrong type, this error says it better.
            Constraints(self._stored_schema.replace(checks={}), self.entry_rows.records.fields).check_stored((value,))
            raise
        if any(len(entry.key) > MAX_KEY for entry in entries):
            self.check_lengths(row.key, row.row_key, entries)
        for entry in row.entries:
            row.puts.pop(entry.key, None)
        for entry in entries:
            row.puts[entry.key] = entry.value
        row.entries, row.entries_from = entries, (value, layout)
        return row

    def for_entries(self, row: StoredRow) -> StoredRow:
        return StoredRow(row.key, row.encoded_key, row.row_key, row.values[:1])

    def in_entry_names(self, fields: Mapping[str, Any]) -> Mapping[str, Any]:
        return {self._names[name]: value for name, value in fields.items() if name in self._names}
