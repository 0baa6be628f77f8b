"""The stored form of a catalog row that pytikv 0.2 to 0.4 refuse. No I/O.

These versions know no schemas, and ignore unknown members. But they refuse a table whose shards are not the declared
ones, and their error shows the stored value. So a text takes the place of the number.

They would take over an empty table whatever its shards. `Place.lockout_key` keeps a table from looking empty to them.
Text keys have no room for such a key, so there a value in `renamed` makes the takeover fail before it writes.
"""

from __future__ import annotations

from typing import Any, Final

_NOTICE: Final = "this table has migrations and needs a pytikv later than 0.4"
_NO_FIELD: Final = "@lockout"


def lock_out(members: dict[str, Any], keys: str) -> None:
    """Change the JSON object of a row. `keys` is the style of the table's keys."""
    members["lockout"] = {"keys": keys, "shards": members["rows"].get("shards", 0)}
    members["rows"] = {**members["rows"], "shards": _NOTICE}
    if keys == "text":
        members["renamed"] = {**members.get("renamed", {}), _NO_FIELD: [_NOTICE]}


def unlock(members: dict[str, Any]) -> str:
    """Undo `lock_out`, and return its argument. Return an empty text for any other row."""
    lockout = members.pop("lockout", None)
    if lockout is None:
        return ""
    members["rows"].pop("shards", None)
    if lockout["shards"]:
        members["rows"]["shards"] = lockout["shards"]
    members.get("renamed", {}).pop(_NO_FIELD, None)
    return str(lockout["keys"])
