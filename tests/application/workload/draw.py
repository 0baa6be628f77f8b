"""The source of all choices: the features of a seed, and skewed values."""

import datetime
import math
import random
from collections.abc import Callable, Container, Mapping, Sequence
from decimal import Decimal
from typing import Any, TypeVar

from msgspec import UNSET

from tests.application.truth.database import Database, empty
from tests.application.truth.query import Query
from tests.application.truth.schema import Key, Row, Schema, Table
from tests.application.workload.focus import NO_FOCUS, Focus

T = TypeVar("T")

VALUES: dict[str, Sequence[Any]] = {
    "tenant": [0, 1, 2],
    "status": ["open", "paid", "opened", "Lost", "", "OPEN"],
    "size": [1, None, 2, 3, 0, 4, -1, 7, 300],
    "price": [Decimal(text) for text in ("5", "0.1", "19.95", "-2.5", "0", "1000")],
    "score": [0.5, None, 0.1, -1.25, 2.0, 1e18],
    "weight": [1, 2.5, None, 3, -0.5, 40],
    "note": ["", "a note", "long " * 60],
    "tag": ["red", "green", "blue", "grey", "pink"],
    "is_open": [True, False],
    "bucket": [0, 1, 2],
    "meta['level']": [1, None, 2, 3],
    'meta["floor"]': [1, None, 2],
    "status.lower()": ["open", "paid", "lost", "Lost", ""],
    "tags.length()": [1, 0, 2, 3],
    "modified": [None],
    "revision": [0, 1, 2],
}
"""The first values of a field are the most common."""
_OF_MESSAGES = VALUES | {"price": [5, 1, 20, -2, 0, 1000], "weight": [1.0, 2.5, None, 3.0, -0.5, 40.0]}
_NOT_IN_MESSAGES = ("UNSET", "expiry")

SCALARS = ("tenant", "id", "parent", "owner", "status", "size", "price", "score", "code")
FIELDS = (*SCALARS, "weight", "tags", "note", "meta", "until", "modified", "revision", "hint")
TERMS = ("status.lower()", "code.casefold()", "tags.length()")
SORTABLE = (*SCALARS, "bucket", "is_open", *TERMS)
NESTED = "detail."
"""The ids and names of the fields in the nested record `detail` begin with this. The rows of the truth are flat."""
_LIVES_MS = (None, 3_600_000, -5000, 20, 100, 400, 1500, 5000)


def fields_of(table: Table) -> tuple[str, ...]:
    """Return the fields that a projection can name."""
    return *FIELDS, *flat_extras_of(table)


def flat_extras_of(table: Table) -> tuple[str, ...]:
    return tuple(field for field in table.extra_fields if not field.startswith(NESTED))


def nested_fields_of(table: Table) -> tuple[str, ...]:
    return tuple(field for field in table.extra_fields if field.startswith(NESTED))


class Draw(random.Random):
    """Random choices for one part of a run. All parts of a seed agree on its features."""

    schema: Schema
    limits: Mapping[str, int]
    now: Callable[[], datetime.datetime]
    retired: Container[tuple[str, Any]] = ()
    """The values that fields must not get."""

    def __init__(self, seed: int, part: str, focus: Focus = NO_FOCUS) -> None:
        super().__init__(f"{seed} {part}")
        self.last_queries: dict[str, Query] = {}
        """The last query of each table, which the next one may vary."""
        self.focus = focus
        self.guess: Callable[[], Database] = lambda: Database(self.schema, empty(self.schema), 0)
        """Returns roughly the present rows, so that calls can aim at them."""
        self._seed = seed
        self._features: dict[str, float] = {}

    def has(self, feature: str, share: float = 0.5) -> bool:
        """Tell whether this seed is among the share of seeds that have a feature.

        Without some features, the others meet more often (Groce et al., "Swarm Testing", 2012).
        """
        if feature in _NOT_IN_MESSAGES and self.has_messages:
            return False
        if feature not in self._features:
            self._features[feature] = random.Random(f"{self._seed} has {feature}").random()
        return self._features[feature] < self.focus.shares.get(feature, share)

    @property
    def has_messages(self) -> bool:
        """Whether the classes are protobuf messages. Only those of releases can be."""
        return self.has("protobuf", 0) and self.has("migrations", 0.5) and self.has("releases", 0.4)

    def kind(self, weights: Mapping[T, float]) -> T:
        """Choose one of some functions. Each but the first is a feature."""
        first, *others = weights
        kinds = [first, *(kind for kind in others if self.has(kind.__name__, 0.7))]
        return self.choices(kinds, [self.focus.weights.get(kind.__name__, weights[kind]) for kind in kinds])[0]

    def chance(self, share: float) -> bool:
        return self.random() < share

    def some(self, items: Sequence[T], least: int, most: int) -> tuple[T, ...]:
        return tuple(self.sample(items, min(len(items), self.randint(least, most))))

    def skewed(self, items: Sequence[T]) -> T:
        power = 3 if self.has("steep skew") else 1.3
        return items[int(len(items) * self.random() ** power)]

    def directed(self, fields: Sequence[str]) -> tuple[str, ...]:
        return tuple(f"-{field}" if self.chance(0.25) else field for field in fields)

    def table(self) -> Table:
        return self.skewed(sorted(self.schema.tables.values(), key=lambda table: -table.ids))

    def value(self, table: Table, field: str) -> Any:
        if values := table.extra_fields.get(field):
            return self.choice([value for value in values if (field, value) not in self.retired])
        match field:
            case "id":
                return self.randrange(table.ids)
            case "parent" | "owner":
                return self._parent_id(table, field)
            case "code" | "code.casefold()":
                has_ties = any(index.is_unique and index.name.startswith("twin") for index in table.indexes)
                count = table.ids // 3 + 1 if has_ties else table.ids * (1 if self.has("few codes", 0) else 3)
                return None if self.chance(0.2) else f"{self.choice('cccC')}{self.randrange(count)}"
            case "tags":
                return [self.skewed(VALUES["tag"]) for _ in range(self.randrange(4))]
            case "meta":
                return self.choice([{}, {"level": 1}, {"level": 2, "floor": 1}])
            case "hint":
                return self.choice([1, 0, None, *[UNSET] * 2 * self.has("UNSET", 0)])
            case "until":
                life_ms = self.choice(_LIVES_MS) if "expires" in table.options else None
                return life_ms and self.now() + datetime.timedelta(milliseconds=life_ms)
            # JSON has no such numbers.
            case "score" if "codec" in table.options and self.has("NaN") and self.chance(0.15):
                # A key cannot contain NaN. If classes omit fields, they also omit indexes.
                is_indexed = table.omitted_values or any(field in index.fields for index in table.indexes)
                return self.choice([math.inf, -math.inf, -0.0 if is_indexed else math.nan])
        return self.skewed((_OF_MESSAGES if self.has_messages else VALUES)[field])

    def present(self, table: Table, field: str) -> Any:
        """Draw a value that is neither None nor NaN."""
        while True:
            value = self.value(table, field)
            if value is not None and value == value:
                return value

    def _parent_id(self, table: Table, field: str) -> int | None:
        if field not in table.key_fields and self.chance(0.2):
            return None
        parent = next((one.parent for one in table.references if field in one.fields), table.name)
        return self.skewed(range(self.schema.tables[parent].ids))

    def key(self, table: Table) -> Key:
        return tuple(self.value(table, field) for field in table.key_fields)

    def likely_key(self, table: Table) -> Key:
        """Draw a key that mostly has a row."""
        keys = list(self.guess().stored[table.name])
        return self.choice(keys) if keys and self.chance(0.6) else self.key(table)

    def row(self, table: Table) -> Row:
        return {field: self.value(table, field) for field in (*FIELDS, *table.extra_fields)} | {"revision": 0}

    def rows(self, table: Table, most: int) -> list[Row]:
        """Draw rows with different keys."""
        rows = [self.row(table) for _ in range(self.randint(1, most))]
        return list({table.key_of(row): row for row in rows}.values())
