"""Share the rows of a schema, which take milliseconds to make. A test suite applies the same folder for each test."""

from __future__ import annotations

import functools
from typing import Any

from pytikv.model.managed.binding import rows_of
from pytikv.model.rows.by_key import Rows
from pytikv.model.schemas import stored_form
from pytikv.model.schemas.schema import Schema
from pytikv.model.storage.place import Place


def shared_rows(schema: Schema) -> Rows[Any]:
    """Like `rows_of`, with one object for equal schemas."""
    return _rows_at(schema.place, stored_form.encode(schema))


@functools.lru_cache(256)
def _rows_at(place: Place, encoded: bytes) -> Rows[Any]:
    return rows_of(stored_form.decode(encoded, place))
