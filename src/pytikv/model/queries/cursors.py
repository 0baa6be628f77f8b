"""Cursors: the end of a page of a query, as an opaque text.

A cursor holds a digest of the query and the position of the last row, signed with 16 bytes of HMAC-SHA256, in URL-safe
base64. The digest covers the table, the index, the conditions and the direction, but not the limit: a cursor works only
for the query that it came from.

The HMAC key is derived from the table's name, its key and its `secret`, if it has one. So a cursor stays valid when a
release adds another index. Without a secret, cursors detect mistakes but not deliberate forgery. A cursor is not
encrypted: it reveals the key of a row.
"""

import base64
import hashlib
import hmac
from collections.abc import Iterable
from typing import Final

from pytikv.errors import WrongType
from pytikv.model.errors import CursorError
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.storage.table_schema import DeclaredTable

MAX_CURSOR_CHARS: Final = 32_768
_MAC: Final = 16
_DIGEST: Final = 8


class Cursors:
    """Creates and reads the cursors of one table."""

    def __init__(self, schema: DeclaredTable, secret: bytes) -> None:
        self._key = hashlib.sha256(schema.row_layout.encode() + b"/" + secret).digest()

    def seal(self, plan: QueryPlan, position: bytes) -> str:
        """Return a signed cursor for `position` in `plan`."""
        return seal_cursor(self._key, plan.identity(), position)

    def open(self, plans: Iterable[QueryPlan], cursor: str) -> tuple[QueryPlan, bytes]:
        """Return the first of `plans` for which `cursor` was made, and the cursor's position. Raises CursorError."""
        first: CursorError | None = None
        for plan in plans:
            try:
                return plan, open_cursor(self._key, plan.identity(), cursor)
            except CursorError as error:
                first = first or error
        assert first is not None
        raise first


def seal_cursor(key: bytes, query: str, position: bytes) -> str:
    """Return a cursor for `position`, signed with `key`. `query` is the string that identifies the query."""
    payload = _digest(query) + position
    return base64.urlsafe_b64encode(_mac(key, payload) + payload).decode().rstrip("=")


def open_cursor(key: bytes, query: str, cursor: str) -> bytes:
    """Verify that `cursor` was made with `key` for `query`, and return its position. Raises CursorError."""
    if not isinstance(cursor, str):
        raise WrongType(f"a cursor must be the str that a page returned, not {type(cursor).__name__}")
    if len(cursor) > MAX_CURSOR_CHARS:
        raise CursorError(f"the cursor is too long: {len(cursor)} characters, the limit is {MAX_CURSOR_CHARS}")
    try:
        data = base64.b64decode(cursor + "=" * (-len(cursor) % 4), altchars=b"-_", validate=True)
    except ValueError:
        raise CursorError("the cursor is not valid: pass the string that a page returned, unchanged") from None
    mac, payload = data[:_MAC], data[_MAC:]
    if len(payload) < _DIGEST or not hmac.compare_digest(mac, _mac(key, payload)):
        raise CursorError("the cursor was changed or belongs to another table or secret: start again without a cursor")
    if payload[:_DIGEST] != _digest(query):
        raise CursorError(
            "the cursor belongs to another query, or to Table.page of an earlier release: start again without a "
            "cursor. All pages need the same conditions, index and direction, so a bound such as now() must keep its "
            "value from page to page"
        )
    return payload[_DIGEST:]


def _mac(key: bytes, payload: bytes) -> bytes:
    return hmac.digest(key, payload, "sha256")[:_MAC]


def _digest(query: str) -> bytes:
    return hashlib.sha256(query.encode("utf-8", "surrogatepass")).digest()[:_DIGEST]
