"""Calls of a table that are given the client, recorded as a history of registers, and the judge of that history."""

import contextlib
import dataclasses
import itertools

from pytikv.codec.tuples import encode
from pytikv.errors import TikvError
from pytikv.model import RowExists, Table
from pytikv.testing import linearizability
from pytikv.testing.history import History, Kind, Status
from tests.support.table_parts import inner_table


@dataclasses.dataclass
class Cell:
    id: int
    name: str
    value: str


def value_of(cell):
    return None if cell is None else cell.value.encode()


class OneLineCalls:
    """Each row is a register. Every write has a value of its own, and changes an index entry too."""

    def __init__(self, rows, prefix=b""):
        self.table = Table("cell", Cell, key="id", unique=["name"], index=["value"], prefix=prefix)
        self.ids = range(rows)
        self.history = History()
        self._numbers = itertools.count()

    def borders(self):
        """Return keys that separate the rows from each other, from their entries and from the catalog."""
        parts = [("name",), ("value",), (2,), *((0, id) for id in self.ids)]
        parts += [("name", f"cell {id}") for id in self.ids]
        return [self.table.schema.prefix + encode(("cell", *part)) for part in parts]

    def writes(self):
        return [op for op in self.history if op.kind is not Kind.GET and op.status is Status.OK]

    async def call(self, db, process, rng):
        """Make and record one random call."""
        calls = (self._get, self._get, self._by, self._query, self._put, self._insert, self._update, self._delete)
        id = rng.choice(self.ids)
        with contextlib.suppress(TikvError):
            await rng.choice(calls)(db, process, Cell(id, f"cell {id}", f"value {next(self._numbers)}"))

    def _invoke(self, process, kind, cell):
        value = None if kind in (Kind.GET, Kind.DELETE) else value_of(cell)
        return self.history.invoke(process, kind, b"%d" % cell.id, value=value)

    async def _read(self, process, cell, read):
        operation = self._invoke(process, Kind.GET, cell)
        self.history.ok(operation, value_of(await read))

    async def _get(self, db, process, cell):
        await self._read(process, cell, self.table.get(db, cell.id))

    async def _by(self, db, process, cell):
        await self._read(process, cell, self.table.by(db, name=cell.name))

    async def _query(self, db, process, cell=None):
        operations = [self.history.invoke(process, Kind.GET, b"%d" % id) for id in self.ids]
        found = {row.id: row async for row in self.table.select(self.table.c.id.in_(self.ids)).iter(db)}
        for id, operation in zip(self.ids, operations, strict=True):
            self.history.ok(operation, value_of(found.get(id)))

    async def _put(self, db, process, cell):
        await self.history.call(self._invoke(process, Kind.PUT, cell), self.table.put(db, cell))

    async def _insert(self, db, process, cell):
        async def insert():
            await self.table.insert(db, cell)

        # A refusal does not tell the value that is there, so it is recorded as a call that changed nothing.
        with contextlib.suppress(RowExists):
            await self.history.call(self._invoke(process, Kind.PUT_IF_ABSENT, cell), insert())

    async def _update(self, db, process, cell):
        operation = self._invoke(process, Kind.PUT, cell)
        if await self.history.call(operation, self.table.update(db, cell.id, value=cell.value)) is None:
            operation.kind, operation.value = Kind.GET, None

    async def _delete(self, db, process, cell):
        operation = self._invoke(process, Kind.DELETE, cell)
        if not await self.history.call(operation, self.table.delete(db, cell.id)):
            operation.kind = Kind.GET

    async def judge(self, db):
        """Read all rows once more. Fail unless the calls are linearizable, and their commits are in their order."""
        await self._query(db, -1)
        linearizability.check(self.history).raise_for_violation()
        assert (await self.table.check(db)).is_sound

        rows, committed_at = inner_table(self.table), {}
        for id in self.ids:
            for version in (await db.mvcc(rows.layout.row_key(rows.layout.encoded(id)))).versions:
                if version.kind == "Put":
                    committed_at[value_of(rows.codec.decode_one(version.value))] = version.commit_ts
        puts = [op for op in self.writes() if op.value is not None]
        for one, other in itertools.combinations(puts, 2):
            # Watches deliver changes in the order of these timestamps.
            if one.returned < other.invoked:
                assert committed_at[one.value] < committed_at[other.value], (one.describe(), other.describe())
