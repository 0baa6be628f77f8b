"""Find the rows whose key or index entries a class's validators change when they are read. No I/O.

Keys and index entries are computed from stored values. Suppose that a row stores the email "Ann", and a later release
adds a validator that lowers it. `get` would return "ann", but a query for "ann" would miss the row, and a unique index
would accept "ann" again. So each record that the application reads is compared with its stored values.

"Validator" stands for all code that runs on a read, such as `__post_init__`. Only the indexes that the class declares
count, because its queries use no others. Otherwise a new index of one service could stop the reads of another.
"""

import contextlib
from collections.abc import Iterable, Sequence
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.model.binding.codec import BoundCodec
from pytikv.model.errors import RowError
from pytikv.model.records.terms import Term
from pytikv.model.rows.new_rows import Encoder
from pytikv.model.schema.catalog.rules import RecordChecks
from pytikv.model.schema.definition.fit import Fit, in_names_of
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.layout import Entry, Layout
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.table_schema import IndexSchema
from pytikv.observe.redaction import free_of_values
from pytikv.settings.strictness import Hazard, report

_NOT_COMPARABLE: Final = (TypeError, ValueError, OverflowError, AttributeError, RowError)
"""A validator may return a value of any type, or remove an attribute."""


class ValidatorCheck(RecordChecks):
    """Detects validators that change a key or an indexed value on read. Threads and tasks may share it.

    Args:
        encoder: The encoder of the class. Its `entry_rows` decode the stored values without the class.
        codec: The codec of the class.
        layout: The layout with the indexes that the class declares.
        declared: The schema that the class declares.
        schema: The stored schema.
        fit: The pairing of the class's fields and indexes with those of `schema`.
    """

    def __init__(
        self,
        encoder: Encoder[Any],
        codec: BoundCodec[Any],
        layout: Layout,
        declared: StoredSchema,
        schema: StoredSchema,
        fit: Fit,
    ) -> None:
        records = encoder.records
        self._encoder = encoder
        self._codec = codec
        self._layout = layout
        self._plain_codec = encoder.entry_rows.codec
        # An index with a function or a property has no definition that the stored values could be compared by.
        indexes = {name: one for name, one in declared.indexes.items() if not one.runs_code(records.fields)}
        self._stored_names = {name: fit.indexes[name] for name in indexes}
        inputs = _inputs_of(declared.key_fields, indexes.values())
        self._own_inputs = records.picker(inputs)
        self._stored_inputs = encoder.entry_rows.records.picker(_in_stored_names(inputs, declared, schema))
        self._covered_values = {
            name: encoder.entry_rows.records.picker(_in_stored_names(index.covering, declared, schema))
            for name, index in indexes.items()
            if index.covering
        }
        # Unlike `==`, the encoded form tells 1 from 1.0, and takes a member of an enumeration for its value.
        self._encode = codec.translated.library.Encoder(enc_hook=str).encode

    # --- `RecordChecks` -----------------------------------------------------------------------------------------------

    def require(self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], record: Any) -> None:
        """Raise RowError if the validators have changed the key or the entries. With `strict=False`, warn."""
        if (error := self.error_for(row_key, values[0], record)) is not None:
            named = self._encoder.stored.named(error, row_key)
            refusal = RowError(
                f"{named}. To read such rows until then, use db.with_options(strict=False)",
                table=named.table,
                key=named.key,
            )
            report(Hazard.CHANGED_BY_VALIDATOR, refusal, strict=backend.config.strict, text=str(error))

    def require_page(self, backend: TxnBackend, found: Sequence[tuple[bytes, bytes]], records: Sequence[Any]) -> None:
        """Raise RowError if validators have changed the key or an indexed value in any of `records`.

        `found` has the stored key-value pairs of the records. With `strict=False`, this warns instead.
        """
        plain = self._plain_codec.decode_page([value for _, value in found])
        if plain is not None:
            with contextlib.suppress(*_NOT_COMPARABLE):
                own_inputs = list(map(self._own_inputs, records))
                stored_inputs = list(map(self._stored_inputs, plain))
                if self._encode(own_inputs) == self._encode(stored_inputs):
                    return
        for (row_key, value), record in zip(found, records, strict=True):
            self.require(backend, row_key, (value,), record)

    # --- comparing ----------------------------------------------------------------------------------------------------

    def error_for(self, row_key: bytes, value: bytes, record: Any) -> RowError | None:
        """Return an error if `record` has another key or other index entries than its stored main `value`.

        The error has no keys or values, so it may be logged.
        """
        plain = None
        try:
            plain = self._plain_codec.decode_one(value)
            if self._encode(self._own_inputs(record)) == self._encode(self._stored_inputs(plain)):
                return None
        except _NOT_COMPARABLE:
            pass  # the key and the entries themselves decide

        row = self._encoder.stored.at(row_key, value)
        if not self._has_stored_key(row, record):
            return self._error(
                "reads with another key, so a put would add a second row: remove the validator from the key, and "
                "normalize new keys before you create their records"
            )
        # Only a validator can read a row that lacks the types of its schema, as an adopted row may.
        if plain is None:
            return None
        for name in self._stored_names:
            if self._changes_entries(name, row, record, plain):
                return self._error(
                    f"reads with other values in index {name!r} than are stored, so queries may miss a row: store "
                    "what the validator returns, with a Backfill. If the old release looks up the stored values, stop "
                    "it and use apply --stopped"
                )
        return None

    def _error(self, text: str) -> RowError:
        records = self._encoder.records
        return free_of_values(records.error(f"has a row that {records.cls.__name__} {text}"))

    def _has_stored_key(self, row: StoredRow, record: Any) -> bool:
        layout = self._layout
        try:
            key = layout.key_of(record)
            return layout.encoded_key(key) == row.encoded_key or layout.is_former_key(row.key, key)
        except RowError:
            return False

    def _changes_entries(self, index: str, row: StoredRow, record: Any, plain: Any) -> bool:
        try:
            stored = self._entries_of(index, row, plain)
        except RowError:
            return False  # the stored values have no entries that could differ
        try:
            wanted = self._layout.entries(record, row.encoded_key, row.key, (index,))
            if {entry.key for entry in wanted} != {entry.key for entry in stored}:
                return True
            if not stored or not self._layout.schema.indexes[index].covering:
                return False
            rewritten = self._as_rewritten(row, record)
        except RowError:
            return True
        # Equal values may have other bytes, as 0 and 0.00 have. A query that returns either of them is right.
        covered = self._covered_values[index]
        old, new = covered(plain), covered(rewritten)
        return bool(old != new and self._encode(old) != self._encode(new))

    def _entries_of(self, index: str, row: StoredRow, plain: Any) -> list[Entry]:
        return self._encoder.entry_layout.entries(plain, row.encoded_key, row.key, (self._stored_names[index],))

    def _as_rewritten(self, row: StoredRow, record: Any) -> Any:
        """Return the row that a put of `record` would store, decoded without the class's validators.

        The class cannot encode covered values itself, because it may omit nested fields or have other names for them.
        """
        codec, body = self._codec, self._codec.translated
        old = body.members([codec.unframed(row.values[0])])
        new = body.members([codec.unframed(codec.encode(record, self._layout.schema.main_fields))])
        main_body = body.kept(old, new)[0]
        return self._plain_codec.decode_one(codec.framed(main_body, codec.version))


def _inputs_of(key_fields: Sequence[str], indexes: Iterable[IndexSchema]) -> tuple[str, ...]:
    """Return the fields and nested values from which the primary key and the entries of `indexes` are computed."""
    terms = {term for index in indexes for term in (*index.terms, *map(Term.parse, index.covering))}
    # A plain field is read faster than a function of it.
    inputs = {term.text if term.members else term.field for term in terms}
    return tuple(sorted(inputs.union(key_fields)))


def _in_stored_names(inputs: tuple[str, ...], declared: StoredSchema, schema: StoredSchema) -> tuple[str, ...]:
    # The covered fields of an index are renamed in their order.
    carrier = IndexSchema("inputs", (), covering=inputs)
    return in_names_of(declared.replace(indexes={"inputs": carrier}), schema).indexes["inputs"].covering
