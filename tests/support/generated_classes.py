"""Hypothesis strategies for record classes of every kind, with the usual field options, and for their records.

A `Typed` pairs a type with a strategy for its values. `is_sure` says that tables must store all of these values. Other
values may be refused, but never changed.
"""

import dataclasses
import datetime
import decimal
import enum
import ipaddress
import itertools
import pathlib
import typing
import uuid
import zoneinfo
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
import pydantic
from hypothesis import note
from hypothesis import strategies as st


class Typed(NamedTuple):
    hint: Any
    values: st.SearchStrategy
    is_sure: bool = True


class Colour(enum.Enum):
    RED = "red"
    NULL = "NULL"
    NONE = ""


class Level(enum.Enum):
    LOW = 0
    HIGH = 1


class Rights(enum.IntFlag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    tag: bytes


def one_of(*values):
    return st.sampled_from(values)


TEXTS = st.text(max_size=5) | one_of("", "NULL", r"\N", "5", "[1]", "null", "NaN", " a, b ", 'a"\r\n', "20260325")
WORDS = one_of("field", "höhe", "цена", "価格", "ύψος", "سعر", "𠮷田")
"""The stems of field names, with one to four bytes for a character in UTF-8."""
BYTES = st.binary(max_size=5) | one_of(b"", b"abcd", b"\x35\x42\xcb")  # the last is NULL in base64
INTEGERS = st.integers(-(2**63), 2**63 - 1)
ZONES = one_of(None, datetime.UTC, datetime.timezone(datetime.timedelta(hours=5, minutes=45)))
MOMENTS = st.datetimes(datetime.datetime(2, 1, 1), datetime.datetime(9998, 1, 1), timezones=ZONES)
ANYTHING = st.one_of(st.none(), st.booleans(), INTEGERS, TEXTS, st.lists(TEXTS, max_size=2))

KEYS = [
    Typed(str, TEXTS),
    Typed(int, INTEGERS),
    Typed(uuid.UUID, st.uuids()),
    Typed(Colour, st.sampled_from(Colour)),
    Typed(Level, st.sampled_from(Level)),
    Typed(datetime.date, st.dates()),
    Typed(bytes, BYTES),
]
SCALARS = [
    *KEYS,
    Typed(bool, st.booleans()),
    Typed(float, st.floats(allow_nan=False, allow_infinity=False) | one_of(1.234, 1e22)),
    Typed(decimal.Decimal, st.decimals(allow_nan=False, allow_infinity=False)),
    Typed(datetime.datetime, MOMENTS),
    Typed(datetime.time, st.times(timezones=ZONES)),
    Typed(datetime.timedelta, st.timedeltas(datetime.timedelta(-9999), datetime.timedelta(9999))),
    Typed(Rights, one_of(*map(Rights, range(4)))),
    Typed(Literal["a", "5", 5], one_of("a", "5", 5)),
    Typed(int | str, INTEGERS | TEXTS),
    Typed(int | float, INTEGERS | one_of(0.5, 2.0)),
    Typed(Any, ANYTHING),
    Typed(pathlib.Path, one_of("a/b", "/", "[a]", "NULL").map(pathlib.Path)),
    Typed(ipaddress.IPv4Address, st.ip_addresses(v=4)),
    Typed(Point, st.builds(Point, INTEGERS, BYTES)),
    Typed(pydantic.SecretStr, TEXTS.map(pydantic.SecretStr)),
    Typed(pydantic.SecretBytes, BYTES.map(pydantic.SecretBytes)),
    Typed(pydantic.HttpUrl, one_of("https://example.org", "http://example.org/a?b=1").map(pydantic.HttpUrl)),
    Typed(float, st.floats() | one_of(float("nan"), float("-inf")), False),
    Typed(int, st.integers(-(2**80), 2**80), False),
    Typed(Annotated[decimal.Decimal, pydantic.AllowInfNan()], st.decimals(), False),
    Typed(datetime.datetime, st.datetimes(timezones=st.just(zoneinfo.ZoneInfo("Europe/Paris"))), False),
    Typed(Any, st.one_of(BYTES, MOMENTS, st.floats(), st.tuples(TEXTS), st.dictionaries(INTEGERS, TEXTS)), False),
]


def split(text):
    return [int(part) for part in text.split(",") if part]


PYDANTIC_ONLY = [
    Typed(pydantic.Json[list[int]], one_of("[]", "[1, 2]")),
    Typed(pydantic.Json, one_of('"5"', "5", '{"a": null}')),
    Typed(pydantic.Base64Bytes, one_of(b"", b"YWJj", b"/w==")),
    Typed(pydantic.Base64Str, one_of("", "YWJj")),
    Typed(pydantic.StrictBytes, BYTES),
    Typed(Literal[Level.LOW, Colour.RED], one_of(Level.LOW, Colour.RED)),
    Typed(Annotated[str, pydantic.AfterValidator(str.strip)], TEXTS),
    Typed(Annotated[str, pydantic.PlainSerializer(lambda text: "***")], TEXTS),
    Typed(Annotated[float, pydantic.PlainSerializer(round, when_used="json")], one_of(0.5, 2.25)),
    Typed(Annotated[int, pydantic.WrapValidator(lambda value, inner: abs(inner(value)))], st.integers(-9, 9)),
    Typed(
        Annotated[
            list[int], pydantic.BeforeValidator(split), pydantic.PlainSerializer(lambda all: ",".join(map(str, all)))
        ],
        one_of("", "1", "1,2"),
    ),
    Typed(Annotated[str, pydantic.AfterValidator(lambda text: f"hash({text})")], TEXTS, False),
    Typed(Annotated[list[int], pydantic.BeforeValidator(split)], one_of("", "1,2"), False),
    Typed(str | bytes, TEXTS | BYTES, False),
    Typed(datetime.date | datetime.datetime | str, st.dates() | MOMENTS | TEXTS, False),
    Typed(list[int] | tuple[int, ...], st.lists(INTEGERS, max_size=1) | st.tuples(INTEGERS), False),
]

_numbers = itertools.count()


@st.composite
def types(draw, kind, depth):
    """Draw a type for a field of this kind of class."""
    shapes = (
        ["scalar"] * 4 + ["optional", "list", "tuple", "pair", "set", "dict"] + ["record", "subclass"] * (depth > 0)
    )
    shape = draw(st.sampled_from(shapes))
    if shape == "record":
        return draw(records(depth - 1, within=kind))
    if shape == "subclass":
        return _with_subclass(draw(records(0, within=kind)))
    key = draw(st.sampled_from(KEYS))
    if shape == "set":
        return Typed(frozenset[key.hint], st.frozensets(key.values, max_size=3))
    simple = st.sampled_from(SCALARS + PYDANTIC_ONLY * 2 * (kind == "pydantic"))
    hint, values, is_sure = draw(simple if shape == "scalar" or not depth else simple | records(depth - 1, within=kind))
    return {
        "scalar": lambda: Typed(hint, values, is_sure),
        "optional": lambda: Typed(typing.Optional[hint], st.none() | values, is_sure),  # noqa: UP045
        "list": lambda: Typed(list[hint], st.lists(values, max_size=2), is_sure),
        "tuple": lambda: Typed(tuple[hint, ...], st.lists(values, max_size=2).map(tuple), is_sure),
        "pair": lambda: Typed(tuple[key.hint, hint], st.tuples(key.values, values), is_sure),
        "dict": lambda: Typed(dict[key.hint, hint], st.dictionaries(key.values, values, max_size=2), is_sure),
    }[shape]()


def _with_subclass(base):
    def as_subclass(record):
        subclass = type(base.hint)("Subclass", (base.hint,), {"__module__": __name__})
        if isinstance(record, pydantic.BaseModel):
            return subclass.model_construct(**record.__dict__)
        if isinstance(record, msgspec.Struct):
            return subclass(**msgspec.structs.asdict(record))
        record.__class__ = subclass
        return record

    return Typed(base.hint, base.values | base.values.map(as_subclass), False)


@st.composite
def records(draw, depth, within=None):
    """Draw a class. Without `within`, the kind of the enclosing class, it is that of a table, with the key `id`."""
    kinds = ["dataclass", "pydantic", "pydantic"] + ["struct"] * (within != "pydantic")
    kind = draw(st.sampled_from(kinds))
    # pydantic validates the dataclasses within a model, so they can only have types that both libraries know.
    inner_depth = 0 if (kind, within) == ("dataclass", "pydantic") else depth
    names = [f"{draw(WORDS)}_{at}" for at in range(draw(st.integers(1, 3)))]
    if within is None:
        names[0] = "field_0"  # tests refer to it
    fields = {name: draw(types(kind, inner_depth)) for name in names}
    make = {"dataclass": _dataclass, "struct": _struct, "pydantic": _model}[kind]
    made = make(draw, f"Record{next(_numbers)}", fields, within)
    note(f"{made.hint.__name__}: {kind} of { {name: one.hint for name, one in fields.items()} }")
    return made._replace(is_sure=made.is_sure and all(one.is_sure for one in fields.values()))


def _arguments(fields, within):
    return st.fixed_dictionaries(
        {name: one.values for name, one in fields.items()} | ({} if within else {"id": st.just(1)})
    )


def _dataclass(draw, name, fields, within):
    late = [] if within else [one for one in fields if draw(st.integers(0, 4)) == 4]
    listed = [
        (field, one.hint, dataclasses.field(init=field not in late, compare=field in late or draw(st.booleans())))
        for field, one in fields.items()
    ]
    options = {"frozen": draw(st.booleans()), "eq": draw(st.booleans())} if not within else {}
    cls = dataclasses.make_dataclass(name, listed + ([] if within else [("id", int)]), kw_only=True, **options)

    def create(values):
        record = cls(**{field: value for field, value in values.items() if field not in late})
        for field in late:
            object.__setattr__(record, field, values[field])
        return record

    return Typed(cls, _arguments(fields, within).map(create))


def _struct(draw, name, fields, within):
    listed = [] if within else [("id", int)]
    for field, one in list(fields.items()):
        if one.hint is not Any and draw(st.integers(0, 3)) == 3:
            listed.append((field, typing.Union[one.hint, msgspec.UnsetType], msgspec.UNSET))  # noqa: UP007
            fields[field] = one._replace(values=one.values | st.just(msgspec.UNSET))
        elif draw(st.booleans()):
            default = draw(one.values)
            listed.append((field, one.hint, msgspec.field(default_factory=lambda default=default: default)))
        else:
            listed.append((field, one.hint))
    cls = msgspec.defstruct(
        name,
        listed,
        kw_only=True,
        rename=draw(one_of(None, "camel", "upper")),
        tag=draw(one_of(None, True)),
        omit_defaults=draw(st.booleans()),
        forbid_unknown_fields=draw(st.booleans()),
    )
    return Typed(cls, _arguments(fields, within).map(lambda values: cls(**values)))


def _model(draw, name, fields, within):
    def options(field):
        return one_of(
            {},
            {"exclude": True},
            {"alias": field.upper()},
            {"serialization_alias": "other"},
            {"validation_alias": pydantic.AliasChoices(f"{field}-a", f"{field}-b")},
            {"validation_alias": pydantic.AliasPath("outer", field)},
        )

    extra = draw(one_of("ignore", "forbid", "allow"))
    config = pydantic.ConfigDict(
        extra=extra,
        strict=draw(st.booleans()),
        frozen=draw(st.booleans()),
        serialize_by_alias=draw(st.booleans()),
        ser_json_bytes=draw(one_of("utf8", "hex")),
    )
    namespace = {"__module__": __name__, "model_config": config, "__annotations__": {} if within else {"id": int}}
    for field, one in fields.items():
        namespace["__annotations__"][field] = one.hint
        namespace[field] = pydantic.Field(**draw(options(field)))
    if draw(st.booleans()):
        namespace["computed"] = pydantic.computed_field(property(lambda self: 7), return_type=int)
    secret = draw(one_of(0, 0, 0, 1))
    namespace["_secret"] = pydantic.PrivateAttr(0)
    cls = type(pydantic.BaseModel)(name, (pydantic.BaseModel,), namespace)

    def create(pair):
        record = cls.model_validate(pair[0] | pair[1], strict=False, by_name=True, by_alias=False)
        record._secret = secret
        return record

    extras = st.dictionaries(one_of("more", "Extra"), ANYTHING, max_size=2 * (extra == "allow"))
    return Typed(cls, st.tuples(extras, _arguments(fields, within)).map(create), not secret)


def exposed(value):
    """Return all that a program can see of a value, in a form that `==` compares strictly."""
    if isinstance(value, pydantic.BaseModel):
        return type(value), exposed(value.__dict__), exposed(value.__pydantic_extra__ or {}), value._secret
    if dataclasses.is_dataclass(value):
        return type(value), exposed(vars(value))
    if isinstance(value, msgspec.Struct):
        return type(value), exposed(msgspec.structs.asdict(value))
    if isinstance(value, dict):
        return {(type(key), key): exposed(one) for key, one in value.items()}
    if isinstance(value, (list, tuple)):
        return type(value), [exposed(one) for one in value]
    if isinstance(value, (float, decimal.Decimal)) and str(value).lstrip("-s").lower().startswith("nan"):
        return type(value), "NaN"
    if isinstance(value, datetime.datetime) and value.tzinfo:
        return value - datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC), "aware"
    return type(value), value
