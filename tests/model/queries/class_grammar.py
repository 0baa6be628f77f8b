"""Draws record classes as source text: libraries, inheritance, generics, defaults, hooks, nesting and properties."""

import dataclasses
import datetime
import enum
import itertools
import sys
import types
import uuid
from decimal import Decimal
from zoneinfo import ZoneInfo

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

LIBRARIES = ["dataclass", "struct", "model", "pydantic dataclass"]
_numbers = itertools.count()


class Level(enum.Enum):
    LOW = "low"
    HIGH = "high"


TIMES = [
    datetime.datetime(2026, 3, 15, 23, 30, tzinfo=ZoneInfo("Europe/Berlin")),
    datetime.datetime(2026, 3, 16, 0, 30, tzinfo=ZoneInfo("Europe/Berlin")),
    datetime.datetime(2026, 10, 20, 22, tzinfo=datetime.timezone(datetime.timedelta(hours=-5))),
    datetime.datetime(2026, 3, 15, 12, tzinfo=datetime.UTC),
]


@dataclasses.dataclass
class Kind:
    """A type: values that a program may give, the source of a default, and properties as (return type, expression)."""

    hint: str
    values: list
    default: str
    properties: list
    is_list: bool = False
    is_nested: bool = False


KINDS = [
    Kind("int", [-1, 0, 2, 3], "2", [("float", "{}"), ("Decimal", "{} * 2"), ("int", "{} > 0"), ("int", "{} * 1.0")]),
    Kind("float", [-1, 0, 0.5, 2], "2.0", [("str", "str({})")]),
    # This default is read as an int until a write or the build of an index stores it, so its text would change.
    Kind("float", [-1, 0, 0.5, 2], "2", [("float", "round({})")]),
    Kind("Decimal", [Decimal(-1), Decimal(0), Decimal("1.50")], "Decimal(1)", [("Decimal", "max({}, 0)")]),
    Kind("str", ["", "A", "a", "ab"], "'a'", [("str", "{}.upper()"), ("int | None", "len({}) or None")]),
    Kind("UUID", [uuid.UUID(int=1), uuid.UUID(int=2)], "UUID(int=1)", [("int", "{}.int")]),
    Kind("Level", list(Level), "Level.LOW", [("str", "{}"), ("Any", "[{}]")]),
    Kind(
        "datetime",
        TIMES,
        "TIMES[3]",
        [("datetime", "{} + timedelta(days=30)"), ("date", "{}.date()"), ("str", "str({}.tzinfo)")],
    ),
    Kind("tuple[float, float]", [(52, 13.4), (52.0, 1), (0, 0)], "(1.0, 2.0)", [("tuple[float, float]", "(1, {}[1])")]),
    Kind(
        "list[Decimal]",
        [[], [Decimal(1)], [Decimal(-2), Decimal(1)]],
        "list",
        [("Decimal", "sum({})"), ("list[Decimal]", "[0, *{}]")],
        is_list=True,
    ),
    Kind("list[str]", [[], ["a"], ["b", "a", "b"]], "list", [("int", "len({})")], is_list=True),
    Kind(
        "Inner",
        [{"size": 1}, {"size": 2.5, "city": "Rome"}],
        "",
        [("str", "{}.city"), ("float", "{}.size")],
        False,
        True,
    ),
]

HEAD = """
import dataclasses
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any, Generic, TypeVar
from uuid import UUID
import msgspec, pydantic
T = TypeVar("T")
"""


@dataclasses.dataclass
class Drawn:
    """A class, and the class of the release before, which lacks the fields with a default."""

    cls: type
    earlier: type
    source: str
    values: dict
    """The values that each field can have, except `id`."""
    defaults: set
    indexable: list
    lists: list
    hooked: list = dataclasses.field(default_factory=list)
    """The fields whose values a hook changes."""


def _class(library, name, bases, body):
    root = {"struct": "msgspec.Struct", "model": "pydantic.BaseModel"}.get(library)
    if root and not any(base.startswith("Base") for base in bases):
        bases = [root, *bases]
    if library == "struct":
        bases = [*bases, "kw_only=True"]
    decorator = {
        "dataclass": "@dataclasses.dataclass(kw_only=True)\n",
        "pydantic dataclass": "@pydantic.dataclasses.dataclass(kw_only=True)\n",
    }.get(library, "")
    lines = "".join(f"    {line}\n" for line in body or ["pass"])
    return f"{decorator}class {name}({', '.join(bases)}):\n{lines}"


def _default(library, source):
    maker = {"dataclass": "dataclasses.field", "struct": "msgspec.field"}.get(library, "pydantic.Field")
    if source == "list":
        return f"{maker}(default_factory=list)"
    return f"{maker}(default={source})"


def _hook(library, name):
    change = f"self.{name} = self.{name} and self.{name}.lower()"
    if library == "model":
        return ["@pydantic.model_validator(mode='after')", f"def lowered(self): {change}; return self"]
    return [f"def __post_init__(self): {change}"]


def draw_class(rng, monkeypatch):
    library = rng.choice([*LIBRARIES, *LIBRARIES, "protobuf"])
    if library == "protobuf":
        return _draw_message(rng)
    # pydantic cannot validate a struct.
    inner = rng.choice([one for one in LIBRARIES if one != "struct" or library in ("dataclass", "struct")])
    source = HEAD + _class(inner, "Inner", [], ["size: float", f"city: str = {_default(inner, repr('Oslo'))}"])
    drawn = Drawn(object, object, "", {}, set(), [], [])
    required, optional, methods, bases = ["id: int"], [], [], []

    for at, kind in enumerate(rng.sample(KINDS, 4)):
        name, is_optional = f"f{at}", rng.random() < 0.3
        hint = kind.hint + " | None" * is_optional
        drawn.values[name] = kind.values + [None] * is_optional
        if not kind.is_nested:
            (drawn.lists if kind.is_list else drawn.indexable).append(name)

        if at == 0 and rng.random() < 0.7:
            is_generic = rng.random() < 0.7
            source += _class(library, "Base", ["Generic[T]"] * is_generic, [f"{name}: {'T' if is_generic else hint}"])
            bases = [f"Base[{hint}]" if is_generic else "Base"]
        elif kind.default and rng.random() < 0.4:
            optional.append(f"{name}: {hint} = {_default(library, kind.default)}")
            drawn.defaults.add(name)
        else:
            required.append(f"{name}: {hint}")

        result, expression = rng.choice(kind.properties)
        computed = f"None if self.{name} is None else {expression.format('self.' + name)}"
        methods += ["@property", f"def p{at}(self) -> {result} | None: return {computed}"]
        (drawn.lists if expression.startswith("[") else drawn.indexable).append(f"p{at}")
        if kind.hint == "str" and rng.random() < 0.5:
            methods += _hook(library, name)
            drawn.hooked.append(name)

    source += _class(library, "Earlier", bases, required)
    source += _class(library, "Row", bases, required + optional + methods)
    module = types.ModuleType(f"drawn_{next(_numbers)}")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    vars(module).update(Level=Level, TIMES=TIMES)
    exec(compile(source, module.__name__, "exec", dont_inherit=True), vars(module))

    for name, values in drawn.values.items():
        drawn.values[name] = [module.Inner(**one) if isinstance(one, dict) else one for one in values]
    drawn.cls, drawn.earlier, drawn.source = module.Row, module.Earlier, source
    return drawn


def _draw_message(rng):
    field = descriptor_pb2.FieldDescriptorProto
    scalars = {field.TYPE_SINT64: [-1, 0, 3], field.TYPE_FLOAT: [0, 0.1, 2], field.TYPE_STRING: ["", "a", "b"]}
    file = descriptor_pb2.FileDescriptorProto(name="drawn.proto", syntax="proto2")
    message = file.message_type.add(name="Row")
    message.field.add(name="id", number=1, type=field.TYPE_INT64, label=field.LABEL_OPTIONAL)
    drawn = Drawn(object, object, "", {}, set(), [], [])
    for at in range(3):
        name, kind = f"f{at}", rng.choice(list(scalars))
        message.field.add(name=name, number=at + 2, type=kind, label=field.LABEL_OPTIONAL)
        drawn.values[name] = [*scalars[kind], None]
        drawn.indexable.append(name)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    drawn.cls = drawn.earlier = message_factory.GetMessageClass(pool.FindMessageTypeByName("Row"))
    drawn.source = str(message)
    return drawn
