"""The names that `pytikv shell` binds, its greeting, and the JSON of a script's value."""

from __future__ import annotations

import builtins
import dataclasses
import datetime
import enum
import keyword
import math
from collections.abc import Mapping, Sequence, Set
from typing import TYPE_CHECKING, Any, Final

import pytikv
from pytikv.tools.cli.table.cells import texts_of
from pytikv.transfer.escape import escape

if TYPE_CHECKING:
    from pytikv import RawClient, TransactionClient
    from pytikv.model import Table

_OWN_NAMES: Final = frozenset({"db", "kv", "tables", "pytikv", "Table", "Desc"})
_PROMPT_NAMES: Final = frozenset({"In", "Out", "get_ipython", "exit", "quit"})
_TAKEN_NAMES: Final = (_OWN_NAMES | _PROMPT_NAMES | set(vars(builtins))) - {"copyright", "credits", "license"}
_TABLES_SHOWN: Final = 20


def names_of(db: TransactionClient | None, kv: RawClient, tables: Mapping[str, Table[Any]]) -> dict[str, Any]:
    """Return the global names of the shell. A table hides a class of the same name, but no other name."""
    from pytikv.model import Desc, Table

    classes = {table.cls.__name__: table.cls for table in tables.values() if table.rows.records.kind != "reflected"}
    named = {name: table for name, table in tables.items() if _is_free(name)}
    own = {"kv": kv, "tables": dict(tables), "pytikv": pytikv, "Table": Table, "Desc": Desc}
    return classes | named | own | ({} if db is None else {"db": db})


def _is_free(name: str) -> bool:
    return name.isidentifier() and not keyword.iskeyword(name) and name not in _TAKEN_NAMES


def _expression(name: str) -> str:
    return name if _is_free(name) else f"tables[{name!r}]"


def banner(db: TransactionClient | None, kv: RawClient, tables: Mapping[str, Table[Any]]) -> str:
    """Return the greeting: the URL without its options, the names, and three lines that only read."""
    names = [_expression(name) for name in tables]
    shown = ", ".join(names[:_TABLES_SHOWN]) + (", ... (see `tables`)" if len(names) > _TABLES_SHOWN else "")
    raw = ["list(kv.scan(limit=5))", 'kv.get(b"greeting")', "help(kv)"]
    if db is None:
        lines = raw
    elif names:
        lines = [f"{names[0]}.select().limit(5).all(db)", f"{names[0]}.select().count(db)", raw[0]]
    else:
        lines = ["list(db.snapshot().scan(limit=5))", *raw[:2]]
    keyspace = kv.config.keyspace
    place = kv.url if keyspace is None or kv.url.endswith(f"/{keyspace}") else f"{kv.url}, keyspace {keyspace}"
    clients = "kv: raw keys" if db is None else "db: transactions, kv: raw keys"
    return "\n".join([place, f"{clients}, tables: {shown or 'none'}", "Try:", *(f"  {line}" for line in lines)])


def json_value(value: Any, tables: Sequence[Table[Any]]) -> Any:
    """Return a value as JSON can hold it: a record as `table get --json` prints it, and bytes escaped."""
    if isinstance(value, enum.Enum):
        return json_value(value.value, tables)
    if value is None or isinstance(value, int | str) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if isinstance(value, bytes):
        return escape(value)
    if isinstance(value, Mapping):
        return {str(json_value(key, tables)): json_value(item, tables) for key, item in value.items()}
    if isinstance(value, list | tuple | Set):
        return [json_value(item, tables) for item in value]
    if table := next((table for table in tables if type(value) is table.cls), None):
        return texts_of(table).to_builtins(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        shown = [field.name for field in dataclasses.fields(value) if field.repr]
        return {name: json_value(getattr(value, name), tables) for name in shown}
    return value.isoformat() if isinstance(value, datetime.date | datetime.time) else str(value)
