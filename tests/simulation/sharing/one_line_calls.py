"""The one-line calls of the busy client: on plain keys, and on a table with a unique index.

The hot plain keys are the registers of `txn_workload`, which the competitors use in their transactions. Hot rows take
their unique names from a small pool. Some inserts aim at the id or the name of a constant row, and must be refused.
"""

import dataclasses
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from pytikv.codec.tuples import encode
from pytikv.model import Table
from tests.simulation.sharing.callers import Call, Calls, token
from tests.simulation.sharing.options import SharingOptions
from tests.support.table_parts import catalog_key_of, codec_of, index_range_of, layout_of, row_key_of

# The competitors scan up to their registers, so these keys and the fresh ones come later.
_CONSTANT_KEYS: Final = (b"s-0", b"s-1", b"s-2")
_MISSING_KEY: Final = b"s-missing"
_HOT_IDS: Final = range(4)
_HOT_NAMES: Final = tuple(f"hot {number}" for number in range(6))
_CONSTANT_IDS: Final = range(10, 14)
_FIRST_FRESH_ID: Final = 1000
_LONG_SHARE: Final = 0.1
_PADDING: Final = "." * 300


@dataclasses.dataclass
class Seat:
    id: int
    name: str
    value: str
    count: int = 0


class OneLineCalls:
    """Draws the calls. `given` of a call on the table has the row's `id`, and the `name` that it writes or seeks."""

    def __init__(self, options: SharingOptions, calls: Calls, registers: list[bytes]) -> None:
        self._options = options
        self._calls = calls
        self._registers = registers
        self.has_table = "table" in options.workload
        self.table = Table("seat", Seat, key="id", unique=["name"])
        self.next_table = Table("seat", Seat, key="id", unique=["name"], index=["count"])
        """The declaration of a later release."""
        self._fresh_keys = [_MISSING_KEY]
        self._fresh_ids = [_FIRST_FRESH_ID]
        self._rows = row_key_of(self.table, 0), row_key_of(self.table, 10**9)

    def borders(self) -> list[bytes]:
        keys = [*self._registers, *_CONSTANT_KEYS, *(b"t-%d" % digit for digit in range(10))]
        ids = [*_HOT_IDS, *_CONSTANT_IDS, *range(_FIRST_FRESH_ID, _FIRST_FRESH_ID + 500, 50)]
        rows = [*(row_key_of(self.table, id) for id in ids), *index_range_of(self.table, "name")]
        return [*(keys if "keys" in self._options.workload else ()), *(rows if self.has_table else ())]

    def is_row(self, key: bytes) -> bool:
        return self._rows[0] <= key < self._rows[1]

    def is_subject(self, key: bytes) -> bool:
        """Return True for a plain key or a row, and False for an index entry or the catalog."""
        return self.is_row(key) or key[:2] in (b"r-", b"s-", b"t-")

    def row_of(self, value: bytes) -> Seat:
        return codec_of(self.table).decode_one(value)

    def constants(self, db: Any, rng: random.Random) -> list[Call]:
        """Return the calls that write the constant keys and rows."""
        keys = [self._on_key(db, rng, "put", key) for key in _CONSTANT_KEYS]
        rows = [self._on_row(db, rng, "put", id, f"constant {id}") for id in _CONSTANT_IDS if self.has_table]
        return keys + rows

    def draw(self, db: Any, rng: random.Random) -> Call:
        is_hot = rng.random() < self._options.hot_share
        if rng.choice(self._options.workload.split(" and ")) == "table":
            return self.draw_on_hot_row(db, rng) if is_hot else self._draw_on_other_row(db, rng)
        if is_hot:
            name = rng.choices(["get", "put", "delete"], (5, 4, 1))[0]
            return self._on_key(db, rng, name, rng.choice(self._registers))
        return self._draw_on_other_key(db, rng)

    # --- plain keys ---------------------------------------------------------------------------------------------------

    def _draw_on_other_key(self, db: Any, rng: random.Random) -> Call:
        how = rng.random()
        if how < 0.2:
            return self._on_key(db, rng, rng.choice(["get"] * 9 + ["delete"]), rng.choice(self._fresh_keys[-20:]))
        if how < 0.45:
            call = self._on_key(db, rng, "get", rng.choice([*_CONSTANT_KEYS, _MISSING_KEY + b" too"]))
        else:
            count = len(self._fresh_keys)
            self._fresh_keys.append(b"t-%d-%d" % (count % 10, count))
            call = self._on_key(db, rng, "put", self._fresh_keys[-1])
        return dataclasses.replace(call, is_contended=False)

    def _on_key(self, db: Any, rng: random.Random, name: str, key: bytes) -> Call:
        number = next(self._calls.numbers)
        # `txn_workload.parse` reads the part before the bar.
        values = [f"{number}|{_value(number, rng)}".encode()] if name == "put" else []
        return Call(number, name, key, partial(getattr(db, name), key, *values), is_write=name != "get")

    # --- rows ---------------------------------------------------------------------------------------------------------

    def draw_on_hot_row(self, db: Any, rng: random.Random, through: Any = None) -> Call:
        names = ["get", "by", "insert", "put", "update", "rename", "delete"]
        name = rng.choices(names, (5, 2, 3, 2, 6, 1, 1))[0]
        return self._on_row(db, rng, name, rng.choice(_HOT_IDS), rng.choice(_HOT_NAMES), through)

    def _draw_on_other_row(self, db: Any, rng: random.Random) -> Call:
        how, constant = rng.random(), rng.choice(_CONSTANT_IDS)
        if how < 0.3:
            name, id = rng.choice(["get", "update", "update", "delete"]), rng.choice(self._fresh_ids[-30:])
            return self._on_row(db, rng, name, id, f"fresh {id}")
        if how < 0.5:
            call = self._on_row(db, rng, rng.choice(["get", "get", "by"]), constant, f"constant {constant}")
            return dataclasses.replace(call, is_contended=False)
        id = self._fresh_ids[-1] + 1
        self._fresh_ids.append(id)
        if how < 0.55:
            return self._on_row(db, rng, "insert", constant, f"fresh {id}")
        if how < 0.6:
            return self._on_row(db, rng, rng.choice(["insert", "put"]), id, f"constant {constant}")
        call = self._on_row(db, rng, rng.choice(["insert", "put"]), id, f"fresh {id}")
        return dataclasses.replace(call, is_contended=False)

    def _on_row(self, db: Any, rng: random.Random, name: str, id: int, unique: str, through: Any = None) -> Call:
        """Return a call on the table. `through(work)` runs it in a transaction, instead of with the client."""
        table, number = self.table, next(self._calls.numbers)
        value = _value(number, rng)
        works: dict[str, Callable[[Any], Awaitable[Any]]] = {
            "get": lambda txn: table.get(txn, id),
            "by": lambda txn: table.by(txn, name=unique),
            "insert": lambda txn: table.insert(txn, Seat(id, unique, value)),
            "put": lambda txn: table.put(txn, Seat(id, unique, value)),
            "update": lambda txn: table.update(txn, id, value=value, count=table.c.count + 1),
            "rename": lambda txn: table.update(txn, id, value=value, count=table.c.count + 1, name=unique),
            "delete": lambda txn: table.delete(txn, id),
        }
        send = partial(works[name], db) if through is None else partial(through, works[name])
        given = {"id": id, "name": unique}
        may_use = partial(self._may_use, id, unique)
        return Call(number, name, row_key_of(table, id), send, name not in ("get", "by"), may_use=may_use, given=given)

    def _may_use(self, id: int, unique: str, key: bytes) -> bool:
        """Return True if a call on this row and name may use `key`. All hot rows may come to have all hot names."""
        if key == catalog_key_of(self.table):
            return True
        ids, names = (_HOT_IDS, _HOT_NAMES) if id in _HOT_IDS else ([id], [unique, f"fresh {id}"])
        ends = [*(layout_of(self.table).encoded(one) for one in ids), *(encode((name,)) for name in names)]
        return key.endswith(tuple(ends))


def _value(number: int, rng: random.Random) -> str:
    return token(number) + (_PADDING if rng.random() < _LONG_SHARE else "")
