"""Find the rows of a table to be adopted that still await an upgrade function or `migrate(convert=)`. No I/O.

A stored schema ignores the versions of its rows, so after an adoption nothing would convert these rows any more.
"""

from typing import Final

from pytikv.model.binding.automatic.legacy import MIGRATE_POSITION, LegacyMetadata, migrated_version, upgraded_version
from pytikv.model.binding.binding import shared_rows
from pytikv.model.errors import RowError
from pytikv.model.records.framing import Framing
from pytikv.model.schema.catalog.row import READY, marked_version
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.stored_rows import StoredRow

_PUT_CONVERTED: Final = "The table has migrations by now, so convert each such row yourself, and store it with put"


class PendingConversions:
    """A callable that raises RowError for a row that an upgrade function or `Table.migrate` has yet to convert.

    The catalog does not record whether a `migrate` had `convert`, so each unfinished one counts as a conversion.
    """

    def __init__(self, schema: StoredSchema, past: LegacyMetadata) -> None:
        row, described = past.row, past.description
        self._version = schema.version
        self._codec = shared_rows(schema).codec
        self._is_adopted = bool(row.schema)
        self._complete = max((marked_version(name) for name, state in row.indexes.items() if state == READY), default=0)
        self._upgraded = upgraded_version(row, described)
        self._migrated = 0 if schema.place.is_text else migrated_version(row)
        self._position: bytes | None = None
        if self._is_adopted:
            # Only `put` is left to correct a row. It stores the version of the schema, and it moves no position.
            self._upgraded = min(self._upgraded, schema.version)
            self._migrated = min(self._migrated, schema.version)
        elif schema.place.is_text and schema.version:
            # Rows with text keys store no version. Only the position tells which of them were converted.
            self._position = row.work.get(f"{MIGRATE_POSITION}{schema.version}")

    @property
    def are_expected(self) -> bool:
        """Whether unconverted rows may exist according to the catalog row, so that a scan is needed."""
        return self._position is not None or max(self._upgraded, self._migrated) > self._complete

    def __call__(self, row: StoredRow) -> None:
        """Raise RowError for a row that awaits a conversion."""
        # The codec under a stored schema hides the stored version.
        version = Framing.version_of(self._codec, row.values[0])
        if version < self._upgraded:
            raise self._error(f"it needs an upgrade function to reach version {self._upgraded}", self._upgraded)
        if version < self._migrated:
            raise self._error(f"the migrate to version {self._migrated} is unfinished", self._migrated)
        if self._position is not None and row.row_key > self._position:
            raise self._error(f"the migrate to version {self._version} is unfinished", self._version)

    def _error(self, reason: str, version: int) -> RowError:
        advice = (
            f"Give CreateTable the conversion as upgrade={{{version - 1}: function}}, or lambda row: row if there was "
            "none, and run pytikv schema apply --stopped"
        )
        return RowError(f"{reason}. {_PUT_CONVERTED if self._is_adopted else advice}")
