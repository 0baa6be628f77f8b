"""The logical types of fields, their values, and the source code of these values.

Types have protobuf's names, because it makes the finest distinctions. A value is plain: an enum is an int, a
`Timestamp` a datetime, a wrapper its scalar, and a nested record a dict with all its fields.
"""

import dataclasses
import math
import random
import struct
from datetime import UTC, date, datetime, timedelta, timezone
from typing import Any, NamedTuple

INT_RANGES = {
    **dict.fromkeys(("int32", "sint32", "sfixed32"), range(-(2**31), 2**31)),
    **dict.fromkeys(("int64", "sint64", "sfixed64"), range(-(2**63), 2**63)),
    **dict.fromkeys(("uint32", "fixed32"), range(2**32)),
    **dict.fromkeys(("uint64", "fixed64"), range(2**64)),
}
WRAPPERS = {
    "int32": "Int32Value",
    "int64": "Int64Value",
    "uint32": "UInt32Value",
    "uint64": "UInt64Value",
    "float": "FloatValue",
    "double": "DoubleValue",
    "bool": "BoolValue",
    "string": "StringValue",
    "bytes": "BytesValue",
}
COLORS = {"NONE": 0, "RED": 1, "GREEN": 2, "BLUE": 7}
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

_FAMILIES = dict.fromkeys(INT_RANGES, "int") | {"double": "float"}
_ZEROS = {"int": 0, "enum": 0, "float": 0.0, "bool": False, "string": "", "bytes": b""}


class FineTime(datetime):
    """A time with further nanoseconds. It compares like a datetime, and arithmetic drops the nanoseconds."""

    nanos = 0


def with_nanos(time: datetime, nanos: int) -> datetime:
    fine = FineTime.combine(time.date(), time.timetz())
    fine.nanos = nanos
    return fine


def without_nanos(value: Any) -> Any:
    return datetime.combine(value.date(), value.timetz()) if isinstance(value, FineTime) else value


def float32(value: float) -> float:
    return struct.unpack("f", struct.pack("f", value))[0]


@dataclasses.dataclass(frozen=True)
class Type:
    name: str
    """A scalar of protobuf, or "enum", "Timestamp", "Duration", "Struct", "union", "record", "list" or "map"."""
    is_optional: bool = False
    is_wrapped: bool = False
    oneof: str = ""
    item: Type | None = None
    key: Type | None = None
    cls: str = ""
    """The name of a record's class."""
    fields: dict[str, Type] = dataclasses.field(default_factory=dict)

    @property
    def family(self) -> str:
        """The name, except that all integers are "int" and all floats "float"."""
        return _FAMILIES.get(self.name, self.name)

    @property
    def is_scalar(self) -> bool:
        """Whether the values have an order."""
        return self.family in _ZEROS or self.is_time

    @property
    def is_time(self) -> bool:
        return self.name in ("Timestamp", "Duration")

    @property
    def default(self) -> Any:
        if self.is_optional:
            return None
        return {**_ZEROS, "list": [], "map": {}}[self.family]

    def optional(self) -> Type:
        return dataclasses.replace(self, is_optional=True)

    def parts(self) -> list[Type]:
        """Return the types within this one at any depth, and then this one."""
        inner = [*filter(None, (self.key, self.item)), *self.fields.values()]
        return [*(part for one in inner for part in one.parts()), self]


INT, STRING, DOUBLE = Type("int64"), Type("string"), Type("double")


def list_of(item: Type) -> Type:
    return Type("list", item=item)


def record_of(**fields: Type) -> Type:
    return Type("record", fields=fields)


class Given(NamedTuple):
    """A value that a step passes to pytikv."""

    source: str
    value: Any


_VALUES: dict[str, list[Any]] = {
    "int": [0, 1, 2, 3, 10, -1, -7],
    "float": [0.0, 0.5, 4.7, 4.9, 0.1, 2.0, -1.5, 1e10, 16777217.0],
    "bool": [False, True],
    "enum": list(COLORS.values()),
    "string": ["", "a", "ab", "Ab", "b", "NULL", "5", "é", 'x,"y"', "=1", " a\nb", "a_b", '{"value":"a"}'],
    "bytes": [b"", b"a", b"ab", b"\x00", b"\xff\xfe", b"5\x0b\xcb"],
    "Timestamp": [
        EPOCH,
        datetime(1969, 12, 31, 23, 59, 59, 500000, UTC),
        datetime(2026, 1, 31, 12, 0, tzinfo=UTC),
        datetime(2026, 1, 31, 13, 0, tzinfo=timezone(timedelta(hours=1))),
        datetime(2026, 1, 31, 12, 0, 0, 1, UTC),
        datetime(9000, 6, 1, 0, 0, 0, 999999, UTC),
    ],
    "Duration": [timedelta(seconds=seconds) for seconds in (0, 1, 90, 0.000001, -0.5, -1.5, 86400 * 400.25)],
    "Struct": [{}, {"a": 1}, {"a": "x", "b": None}, {"fields": {"a": True}}, {"a": [0.5, "", {"b": []}]}],
    "union": [0, 5, -1, "", "5", "a", "null"],
}
_WRONG: dict[str, list[Any]] = {
    "int": ["5", True, 2.5, b"5", [1], EPOCH],
    "float": ["1.5", True, [0.5], timedelta(1)],
    "bool": [1, 2, 0.0, "true"],
    "enum": ["PURPLE", "RED", 99, 2.5, True],
    "string": [5, b"a", True, ["a"]],
    "bytes": ["a", 5],
    "Timestamp": ["2026-01-31T12:00:00Z", 10, date(2026, 1, 31), datetime(2026, 1, 31), timedelta(1)],
    "Duration": [5, 0.5, "5s", EPOCH],
    "Struct": ["keep", 5, [1]],
    "union": [2.5, True, b"a"],
    "record": ["keep", 5, [1]],
    "list": ["keep", b"ab", 5, {"a": 1}],
    "map": ["keep", 5, ["a"]],
}
_KEYS = {"int": [0, 1, 2, 3, 9, 10, 11, 100], "string": ["", "a", "b", "ab", "B", "10", "9", "é"]}


class Draw(random.Random):
    """Draws a table's fields and their values. Values come from short lists, so that conditions often match."""

    def __init__(self, seed: int) -> None:
        super().__init__(f"records {seed}")
        # Each of these makes some variants refuse calls, so most seeds go without it.
        self._has_nanos, self._has_extremes, self._has_infinity = (self.chance(share) for share in (0.3, 0.4, 0.15))
        self._classes = 0
        key = Type(self.choice(["int64", "int64", "uint32", "string"]))
        self.row = Type("record", cls="Row", fields={"id": key, **self._fields(self.randint(4, 7), depth=0)})

    def chance(self, share: float) -> bool:
        return self.random() < share

    def weighted[T](self, weights: dict[T, float]) -> T:
        return self.choices(list(weights), list(weights.values()))[0]

    # --- types --------------------------------------------------------------------------------------------------------

    def _fields(self, count: int, depth: int) -> dict[str, Type]:
        types = [self._field(depth) for _ in range(count)]
        # Comparisons of two fields and copies need fields with the same values.
        if scalars := [one for one in types if one.is_scalar and not one.is_time]:
            twin = self.choice(scalars).name
            types.append(Type(twin, is_optional=True, is_wrapped=twin in WRAPPERS and self.chance(0.5)))
        if self.chance(0.3):
            types += [dataclasses.replace(self._element(depth), is_optional=True, oneof="choice") for _ in range(2)]
        # Names of two words differ from their names in protobuf's JSON.
        return {f"{'xyz'[depth]}_{letter}": one for letter, one in zip("abcdefghijk", types, strict=False)}

    def _field(self, depth: int) -> Type:
        shape = self.weighted({"plain": 3, "optional": 6, "list": 2, "map": 1})
        if shape == "plain":
            return self._scalar()
        if shape == "optional":
            return self._element(depth).optional()
        if shape == "list":
            return list_of(self._element(depth))
        key = Type(self.choice(["string", "string", "int32", "uint64"]))
        return Type("map", key=key, item=self._element(depth))

    def _element(self, depth: int) -> Type:
        weights = {"scalar": 5, "wrapper": 3, "Timestamp": 2, "Duration": 1.5, "Struct": 0.8, "union": 0.7}
        name = self.weighted(weights | {"record": (2, 1, 0)[depth]})
        if name == "scalar":
            return self._scalar()
        if name == "wrapper":
            return Type(self.choice(list(WRAPPERS)), is_wrapped=True)
        if name != "record":
            return Type(name)
        self._classes += 1
        return Type("record", cls=f"Part{self._classes}", fields=self._fields(self.randint(1, 2), depth + 1))

    def _scalar(self) -> Type:
        name = self.weighted({"int": 3, "string": 3, "float": 2, "enum": 2, "double": 1, "bool": 1, "bytes": 1})
        return Type(self.choice(list(INT_RANGES)) if name == "int" else name)

    # --- values -------------------------------------------------------------------------------------------------------

    def key(self) -> Any:
        return self.choice(_KEYS[self.row.fields["id"].family])

    def record(self) -> dict[str, Any]:
        return self.value(self.row) | {"id": self.key()}

    def value(self, type_: Type, *, may_be_none: bool = True) -> Any:
        if type_.is_optional and may_be_none and self.chance(0.25):
            return None
        match type_.family:
            case "record":
                return self._members(type_)
            case "list":
                return [self.value(type_.item) for _ in range(self.choice([0, 1, 2, 3]))]
            case "map":
                return {self.map_key(type_): self.value(type_.item) for _ in range(self.choice([0, 1, 2]))}
            case "int":
                possible = INT_RANGES[type_.name]
                if self._has_extremes and self.chance(0.15):
                    return self.choice([possible[0], possible[-1]])
                return self.choice([one for one in _VALUES["int"] if one in possible])
            case "float" if self._has_infinity and self.chance(0.05):
                return math.inf
            case "Timestamp" if self._has_nanos and self.chance(0.3):
                return with_nanos(self.choice(_VALUES["Timestamp"]), self.choice([1, 999]))
        return self.choice(_VALUES[type_.family])

    def map_key(self, type_: Type) -> Any:
        return self.choice(["a", "b", "", "x_y"] if type_.key.name == "string" else [0, 1, 10])

    def _members(self, type_: Type) -> dict[str, Any]:
        values = {name: one.default if self.chance(0.1) else self.value(one) for name, one in type_.fields.items()}
        chosen = [name for name, one in type_.fields.items() if one.oneof and values[name] is not None]
        if len(chosen) > 1:
            values[self.choice(chosen)] = None
        return values

    def operand(self, type_: Type, *, wrong: float = 0.0, may_be_none: bool = True) -> Given:
        """Draw a value for a condition or an update. `wrong` is the chance that it has another type."""
        if self.chance(wrong):
            return self._wrong(type_)
        value = self.value(type_, may_be_none=may_be_none)
        # These are the conversions that the reference of queries allows.
        if type_.family == "int" and value in range(100) and self.chance(0.1):
            return Given(repr(float(value)), float(value))
        if type_.family == "float" and value in (0.0, 2.0) and self.chance(0.5):
            return Given(repr(int(value)), int(value))
        if type_.family == "enum" and self.chance(0.5):
            return Given(repr(value), value)
        is_held = (type_.item or type_).name not in ("Struct", "union") and self.chance(0.15)
        return Given(spelled(type_, value, is_held=is_held), value)

    def _wrong(self, type_: Type) -> Given:
        # An enum, a float or a union within a container is left out, because the elements are never converted.
        has_strict_items = type_.item is not None and type_.item.family in ("string", "bytes", "record", "Duration")
        if has_strict_items and self.chance(0.4):
            value = [7] if type_.name == "list" else {self.map_key(type_): 7}
        else:
            value = self.choice(_WRONG[type_.family])
        return Given(literal(value), value)


# --- source code ------------------------------------------------------------------------------------------------------


def literal(value: Any) -> str:
    return repr(without_nanos(value)).replace("datetime.timezone.utc", "UTC").replace("datetime.", "")


def spelled(type_: Type, value: Any, *, is_held: bool = False) -> str:
    """Return the source of a value. With `is_held`, it is as a constructor needs it, such as a wrapper for an int.

    The functions that make these messages return their argument for the other kinds; see `prelude`.
    """
    if value is None:
        return "None"
    match type_.family:
        case "record":
            given = [name for name, one in type_.fields.items() if name == "id" or value[name] != one.default]
            members = [f"{name}={spelled(type_.fields[name], value[name], is_held=True)}" for name in given]
            return f"{type_.cls}({', '.join(members)})"
        case "list":
            return f"[{', '.join(spelled(type_.item, one, is_held=is_held) for one in value)}]"
        case "map":
            items = [f"{key!r}: {spelled(type_.item, one, is_held=is_held)}" for key, one in value.items()]
            return f"{{{', '.join(items)}}}"
        case "enum":
            return next((f"Color.{name}" for name, number in COLORS.items() if number == value), repr(value))
        case "Timestamp" if getattr(value, "nanos", 0):
            return f"held('Timestamp', {literal(value)}, nanos={value.nanos})"
    if is_held and (message := message_name(type_)):
        return f"held({message!r}, {literal(value)})"
    return literal(value)


def message_name(type_: Type) -> str:
    """Return the well-known type that holds the values in protobuf, or an empty string."""
    if type_.is_wrapped:
        return WRAPPERS[type_.name]
    return {"Timestamp": "Timestamp", "Duration": "Duration", "Struct": "Struct", "union": "Value"}.get(type_.name, "")
