"""The names that drawn source can use: the record classes, the tables, and a few functions."""

import contextvars
import dataclasses
import datetime
import enum
import math
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from decimal import Decimal
from functools import partial
from operator import attrgetter
from typing import Any

import msgspec
import pydantic
import pydantic_core

from pytikv import model
from pytikv.model import bulk
from pytikv.tools.cli.table.upkeep import _store_schema
from tests.application import messages, nested
from tests.application.interruptions import Stop, continued, or_failure, restarted_with_once
from tests.application.truth.answers import Record
from tests.application.workload.draw import FIELDS
from tests.application.workload.releases import with_names
from tests.support.messages import message

_running: contextvars.ContextVar[Program | None] = contextvars.ContextVar("program", default=None)


class Bound(enum.IntEnum):
    TWO = 2


class Properties:
    __slots__ = ()

    @property
    def is_open(self) -> bool:
        return self.status == "open"

    @property
    def bucket(self) -> int:
        return (self.size or 0) % 3

    @property
    def share(self) -> int:
        return 12 // self.size


@dataclasses.dataclass
class PlainRow(Properties):
    tenant: int
    id: int
    parent: int | None
    owner: int | None
    status: str
    size: int | None
    price: Decimal
    score: float | None
    code: str | None
    weight: Any
    tags: list[str]
    note: str
    meta: dict[str, int]
    until: datetime.datetime | None
    modified: datetime.datetime | None
    revision: int
    hint: int | None


@dataclasses.dataclass
class ValidatedRow(PlainRow):
    """No index alone can answer for a class with a validator."""

    def __post_init__(self) -> None:
        if (self.id or 0) < 0:
            raise ValueError("an id cannot be negative")


class StructRow(msgspec.Struct, Properties):
    __annotations__ = PlainRow.__annotations__


@dataclasses.dataclass
class NestedRow(PlainRow):
    meta: nested.Position
    make_meta = nested.Position


class UnionRow(StructRow):
    meta: nested.Outside | nested.OnLevel | nested.OnFloor
    make_meta = staticmethod(nested.member_of_union)


class UnsetRow(StructRow):
    hint: int | msgspec.UnsetType | None = msgspec.UNSET


class ModelRow(pydantic.BaseModel, Properties):
    __annotations__ = PlainRow.__annotations__ | {"id": "int | None"}


RECORD_CLASSES = ("PlainRow", "PlainRow", "StructRow", "ValidatedRow")
NESTED_CLASSES = ("NestedRow", "UnionRow")


async def take(rows: AsyncIterator[Any], most: int | None) -> list[Any]:
    taken = []
    async for row in rows:
        taken.append(row)
        if len(taken) == most:
            break
    return taken


async def as_list(call: Awaitable[Any]) -> list[Any]:
    return [await call]


async def by_names(read: Awaitable[dict[model.Table[Any], Any]]) -> list[tuple[str, Any]]:
    return [(table.name, rows) for table, rows in (await read).items()]


async def without(prefix: bytes, read: Awaitable[Any]) -> Any:
    """Remove the prefix from the keys in a list or a dict of pairs."""
    found = await read
    pairs = found.items() if isinstance(found, dict) else found
    return type(found)((key.removeprefix(prefix), value) for key, value in pairs)


async def move(txn: Any, old: bytes, new: bytes) -> None:
    if value := await txn.get(old):
        await txn.delete(old)
        await txn.put(new, value)


async def write_in_loop(rows: AsyncIterator[Any], write: Callable[[], Awaitable[Any]]) -> tuple[list[Any], Any]:
    first = await take(rows, 1)
    answer = await write()
    return first + await take(rows, None), answer


async def reflected(db: Any, table: model.Table[Any], read: Callable[..., Awaitable[Any]]) -> Any:
    """Call a function with the table that the store describes, and with its columns."""
    dicts = await model.Table.reflect(db, table.name, prefix=table.schema.prefix)
    return await read(dicts, dicts.c)


async def explain(query: Any, txn: Any) -> list[str]:
    return [str(query.explain()), str(await query.explain(txn))]


async def write_batch(db: Any, table: model.Table[Any], items: list[Any], **options: Any) -> None:
    """Put the records, and delete the keys."""
    async with db.batch(**options) as batch:
        for item in items:
            await (batch.delete if isinstance(item, int | tuple) else batch.put)(table, item)


async def load(db: Any, table: model.Table[Any], rows: list[Any], stop: Stop | None, **options: Any) -> None:
    work = partial(bulk.load, db, table, rows, **options)
    if stop is None:
        await work()
        return
    with tempfile.TemporaryDirectory() as folder:
        await continued(db, work, (stop, {"checkpoint": f"{folder}/checkpoint"}))


class ProblemsFound(AssertionError):
    """`check` has reported the problems in `args`. Some are expected while a migration adds a rule."""


async def check(table: model.Table[Any], db: Any, **options: Any) -> None:
    report = await table.check(db, **options)
    if report.problems:
        raise ProblemsFound(*report.problems)


async def store_schema(table: model.Table[Any], db: Any) -> bool:
    """Do what `pytikv table store-schema` does for one table. A second run must find nothing to store."""
    is_stored = await _store_schema(db, table)
    assert not await _store_schema(db, table), f"store-schema has left the schema of {table.name} incomplete"
    return is_stored


def running_tables() -> list[model.Table[Any]]:
    """Return the tables of the program that has made the present call. The operator's commands have none."""
    program = _running.get()
    return [value for value in program.names.values() if isinstance(value, model.Table)] if program else []


class Program:
    """One program of one release. `field_names` has the names that it gives to fields, by their ids."""

    def __init__(self, declarations: str, prefix: bytes, field_names: dict[str, str] | None = None) -> None:
        field_names = field_names or {}
        self._field_names = {id_: name for id_, name in field_names.items() if name != id_}
        self._ids = {name: id_ for id_, name in ({id_: id_ for id_ in FIELDS} | field_names).items()}
        self.names = globals() | {name: getattr(model, name) for name in model.__all__}
        self.names |= {"prefix": prefix, "nan": math.nan, "inf": math.inf, "UNSET": msgspec.UNSET}
        self.names |= {"or_failure": or_failure, "restarted_with_once": restarted_with_once}
        self.names["message"] = message
        self._has_messages = "Row = message(" in declarations
        self._is_nested = "make_meta" in declarations or any(f"Row = {name}" in declarations for name in NESTED_CLASSES)
        exec(self._own(declarations), self.names)

    async def run(self, source: str, txn: Any) -> Any:
        """Await an expression, and return its result in the terms of the truth."""
        _running.set(self)
        try:
            return self._plain(await eval(self._own(source), self.names | {"txn": txn}))
        finally:
            # The task of a killed client ends in the context of another, which must keep its program.
            if not isinstance(sys.exception(), GeneratorExit):
                _running.set(None)

    def _own(self, source: str) -> str:
        """Adapt drawn source to this program's class."""
        source = nested.with_columns(messages.with_presence(source) if self._has_messages else source)
        return with_names(nested.with_records(source) if self._is_nested else source, self._field_names)

    def _plain(self, value: Any) -> Any:
        if self._is_nested:
            value = nested.without_record(value)
        if self._has_messages:
            value = messages.without_message(value)
        if isinstance(value, self.names["Row"]):
            get = messages.field_of if self._has_messages else lambda row, name: attrgetter(name)(row)
            return Record({id_: self._plain(get(value, name)) for name, id_ in self._ids.items()})
        if isinstance(value, dict):
            return {self._plain_key(key): self._plain(item) for key, item in value.items()}
        if isinstance(value, list):
            return list(map(self._plain, value))
        if isinstance(value, tuple):
            return tuple(map(self._plain, value))
        # pydantic has its own class of time zones, which drawn source could not name.
        if isinstance(value, datetime.datetime) and isinstance(value.tzinfo, pydantic_core.TzInfo):
            return value.astimezone(datetime.UTC)
        # Containers take a NaN as equal only to the same object.
        return value if value == value else math.nan

    def _plain_key(self, key: Any) -> Any:
        """A key may be the name of a field, also with a function as in `status.lower()`."""
        return self._plain(with_names(key, self._ids) if self._field_names and isinstance(key, str) else key)
