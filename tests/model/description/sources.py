"""Generate the source of a module with a table, edit that source, and make rows for its classes."""

from __future__ import annotations

import copy
import dataclasses
import datetime
import decimal
import enum
import ipaddress
import itertools
import sys
import types
import typing

HEAD = """\
import dataclasses, datetime, decimal, enum, ipaddress
from typing import Annotated, Generic, Literal, NamedTuple, NotRequired, TypeVar
import msgspec, pydantic
from typing_extensions import TypedDict
from pytikv.model import Index, Table
T = TypeVar("T")
"""
SCALARS = {
    "int": ["1", "2"],
    "float": ["0.5", "1.5"],
    "str": ["'a'", "'b'"],
    "bytes": ["b'a'", "b'b'"],
    "bool": ["True", "False"],
    "decimal.Decimal": ["decimal.Decimal(1)", "decimal.Decimal(2)"],
    "datetime.date": ["datetime.date(2020, 1, 1)", "datetime.date(2021, 1, 1)"],
    "ipaddress.IPv4Address": [],
    "Literal['x', 'y']": ["'x'", "'y'"],
}
ENUMS = ("Enum", "IntEnum", "Flag", "StrEnum")
RECORDS = ("dataclass", "struct", "pydantic")


@dataclasses.dataclass
class Line:
    """A field, or a member of an enumeration. `was` is its name before the edit."""

    name: str
    hint: str = ""
    default: str = ""
    was: str = ""


@dataclasses.dataclass
class Class:
    name: str
    kind: str
    lines: list[Line]
    forbids: bool = False
    is_generic: bool = False
    limit: int = 0
    """If not 0, the class has code that cuts its first number to this."""
    comment: str = ""


@dataclasses.dataclass
class Module:
    """The last class is that of the table."""

    library: str
    codec: str
    classes: list[Class] = dataclasses.field(default_factory=list)
    indexes: dict[str, dict] = dataclasses.field(default_factory=dict)
    renamed: dict[str, str] = dataclasses.field(default_factory=dict)
    count: int = 0

    def name(self, stem):
        self.count += 1
        return f"{stem}{self.count}"

    def of_kind(self, *kinds):
        return [one for one in self.classes if one.kind in kinds]


# --- generating -------------------------------------------------------------------------------------------------------


def generate(rng):
    module = Module(rng.choice(RECORDS), rng.choice(["json", "msgpack"]))
    top = _record(rng, module, 2)
    top.lines += [Line(module.name("f"), "int", "1"), Line(module.name("f"), "str", "'a'")]
    for line in top.lines[-2:]:
        if rng.random() < 0.6:
            module.indexes[line.name] = {"field": line.name, "unique": False, "partial": rng.random() < 0.3}
    return module


def _record(rng, module, depth, kind=None):
    kind = kind or module.library
    lines = [_field(rng, module, depth, kind) for _ in range(rng.randint(2, 3))]
    made = Class(module.name("R"), kind, lines, forbids=kind in ("struct", "pydantic") and rng.random() < 0.25)
    if kind in RECORDS and rng.random() < 0.3:
        made.lines.append(Line(module.name("f"), "int", "1"))
        made.limit = 7
    module.classes.append(made)
    return made


def _field(rng, module, depth, kind):
    hint = _hint(rng, module, depth)
    if kind == "TypedDict":
        return Line(module.name("f"), f"NotRequired[{hint}]" if rng.random() < 0.4 else hint)
    has_default = kind != "NamedTuple" and rng.random() < 0.6
    return Line(module.name("f"), hint, rng.choice(_defaults(module, hint) or [""]) if has_default else "")


def _hint(rng, module, depth):
    choice = rng.choice(
        ["scalar", "enum", "limit", *(["record", "record", "wrap", "tuple", "dict", "box"] * bool(depth))]
    )
    if choice == "enum":
        module.classes.append(Class(module.name("E"), rng.choice(ENUMS), [Line(module.name("M")) for _ in range(3)]))
        return module.classes[-1].name
    if choice == "limit":
        return _limited(module, rng.choice([5, 9]))
    if choice == "wrap":
        return rng.choice(["list[{}]", "dict[str, {}]", "{} | None", "tuple[{}, int]"]).format(
            _hint(rng, module, depth - 1)
        )
    if choice == "box":
        argument = _hint(rng, module, depth - 1)
        module.classes.append(Class(module.name("G"), module.library, [Line(module.name("f"), "T")], is_generic=True))
        return f"{module.classes[-1].name}[{argument}]"
    if choice == "scalar":
        return rng.choice(list(SCALARS))
    return _record(rng, module, depth - 1, {"tuple": "NamedTuple", "dict": "TypedDict"}.get(choice)).name


def _limited(module, most):
    return f"Annotated[int, {'pydantic.Field' if module.library == 'pydantic' else 'msgspec.Meta'}(le={most})]"


def _defaults(module, hint):
    factory = {"dataclass": "dataclasses.field", "struct": "msgspec.field", "pydantic": "pydantic.Field"}[
        module.library
    ]
    if hint.endswith("| None"):
        return ["None"]
    if hint == "list[int]":
        return [f"{factory}(default_factory=lambda: [{number}])" for number in (1, 2)]
    if hint.startswith("list["):
        return [f"{factory}(default_factory=list)"]
    return SCALARS.get(hint, [])


# --- editing ----------------------------------------------------------------------------------------------------------
# Each edit changes a module and returns whether the guide calls it safe, or None if it does not apply.


def _is_closed(module, cls):
    """Tell whether a nested record refuses unknown fields. A typed dict has the setting of the enclosing model."""
    if cls.kind == "TypedDict":
        return module.library == "pydantic" and any(one.forbids for one in module.classes)
    return cls.forbids and cls is not module.classes[-1]


def _is_used(module, cls, line):
    is_indexed = any(index["field"] == line.name for index in module.indexes.values())
    return is_indexed or (cls.limit and line is _first_number(cls))


def _first_number(cls):
    return min((line for line in cls.lines if line.hint == "int"), key=lambda line: line.was or line.name, default=None)


def insert(rng, module):
    cls = rng.choice(module.classes)
    line = Line(module.name("M")) if cls.kind in ENUMS else _field(rng, module, 0, cls.kind)
    # A class that the new field needs must come first.
    if line.hint.removeprefix("NotRequired[").startswith("E"):
        module.classes.insert(0, module.classes.pop())
    cls.lines.insert(rng.randint(0, len(cls.lines)), line)
    is_optional = bool(line.default) or line.hint.startswith("NotRequired")
    return is_optional and not _is_closed(module, cls) and not _is_used(module, cls, line)


def remove(rng, module):
    cls = rng.choice(module.classes)
    line = rng.choice(cls.lines)
    if len(cls.lines) < 2:
        return None
    is_safe = bool(line.default or line.hint.startswith("NotRequired")) and not _is_closed(module, cls)
    is_safe = is_safe and not _is_used(module, cls, line)
    cls.lines.remove(line)
    module.indexes = {name: index for name, index in module.indexes.items() if index["field"] != line.name}
    return is_safe


def reorder(rng, module):
    cls = rng.choice(module.classes)
    if len(cls.lines) < 2:
        return None
    one, other = rng.sample(range(len(cls.lines)), 2)
    cls.lines[one], cls.lines[other] = cls.lines[other], cls.lines[one]
    return cls.kind in (*RECORDS, "TypedDict", "StrEnum")


def rename(rng, module):
    cls = rng.choice(module.classes)
    _rename(module, rng.choice(cls.lines), module.name("M" if cls.kind in ENUMS else "f"))
    return False


def rename_as_declared(rng, module):
    top = module.classes[-1]
    line = rng.choice(top.lines)
    is_read_by_code = top.limit and line is _first_number(top)
    _rename(module, line, module.name("f"))
    module.renamed[line.was] = line.name
    return not is_read_by_code


def swap_names(rng, module):
    cls = rng.choice(module.of_kind("NamedTuple", *ENUMS) or [None])
    if cls is None:
        return None
    one, other = rng.sample(cls.lines, 2)
    one.name, other.name = other.name, one.name
    return cls.kind == "StrEnum"


def _rename(module, line, name):
    for index in module.indexes.values():
        if index["field"] == line.name:
            index["field"] = name
    line.was, line.name = line.name, name


def retype(rng, module):
    """Replace a scalar type or a constraint anywhere in a hint, or make the type optional."""
    cls = rng.choice(module.of_kind(*RECORDS, "NamedTuple", "TypedDict"))
    line = rng.choice(cls.lines)
    if _is_used(module, cls, line) or line.hint == "T":
        return None
    scalars = [one for one in SCALARS if line.hint == one or line.hint.endswith((f"[{one}]", f" {one}]"))]
    if "(le=" in line.hint:
        line.hint = line.hint.replace("le=5", "le=8").replace("le=9", "le=3")
    elif scalars:
        head, _, tail = line.hint.rpartition(scalars[0])
        line.hint = head + rng.choice([one for one in SCALARS if one != scalars[0]]) + tail
        line.default = line.default and rng.choice(_defaults(module, line.hint) or [""])
    elif line.hint.startswith("NotRequired["):
        line.hint = line.hint.removeprefix("NotRequired[").removesuffix("]")
    else:
        line.hint = f"{line.hint} | None"
    return False


def change_default(rng, module):
    cls = rng.choice(module.of_kind(*RECORDS))
    line = rng.choice(cls.lines)
    others = [one for one in ["", *_defaults(module, line.hint)] if one != line.default]
    if not others:
        return None
    line.default = rng.choice(others)
    return True


def change_code(rng, module):
    cls = rng.choice(module.of_kind(*RECORDS))
    if _first_number(cls) is None:
        return None
    cls.limit = rng.choice([one for one in (0, 3, 7) if one != cls.limit])
    return False


def change_extras(rng, module):
    cls = rng.choice(module.of_kind("struct", "pydantic") or [None])
    if cls is None:
        return None
    cls.forbids = not cls.forbids
    return True


def tidy_up(rng, module):
    """Rename a class, and give it a comment and a method."""
    cls = rng.choice(module.classes)
    old, cls.name, cls.comment = cls.name, module.name("Tidy"), "Another text."
    for line in (line for one in module.classes for line in one.lines):
        words = line.hint.replace("[", " [ ").replace("]", " ] ").replace(",", " , ").split(" ")
        if old in words:
            line.hint = "".join(f"{cls.name if word == old else word} " for word in words if word).strip()
    return True


def change_index(rng, module):
    line = rng.choice(module.classes[-1].lines[-2:])
    index = module.indexes.get(line.name)
    if index is None:
        module.indexes[line.name] = {"field": line.name, "unique": False, "partial": False}
        return True
    choice = rng.choice(["remove", "partial", "name", "descending"])
    if choice == "remove":
        return not module.indexes.pop(line.name)["partial"]
    if choice == "name":
        module.indexes[module.name("i")] = module.indexes.pop(line.name)
    else:
        index[choice] = not index.get(choice)
    return False


EDITS = [insert, insert, remove, remove, reorder, reorder, rename, rename_as_declared, swap_names, retype, retype]
EDITS += [change_default, change_code, change_extras, tidy_up, change_index]


def edited(rng, module):
    """Return a module after one edit, the edit's name, and whether the guide calls it safe."""
    while True:
        changed, edit = copy.deepcopy(module), rng.choice(EDITS)
        if (is_safe := edit(rng, changed)) is not None:
            return changed, edit.__name__, is_safe


# --- source -----------------------------------------------------------------------------------------------------------


def source_of(module):
    indexes = []
    for name, index in module.indexes.items():
        part = f"Desc({index['field']!r})" if index.get("descending") else repr(index["field"])
        where = ", where=lambda row: row.id % 2 == 0" if index["partial"] else ""
        indexes.append(f"Index({part}, name={name!r}{where})")
    options = f"codec={module.codec!r}, renamed={module.renamed}, index=[{', '.join(indexes)}]"
    classes = [_class_source(cls, cls is module.classes[-1]) for cls in module.classes]
    table = f"table = Table('item', {module.classes[-1].name}, key='id', {options})\n"
    return "\n".join([HEAD.replace("Index, Table", "Desc, Index, Table"), *classes, table])


def _class_source(cls, is_top):
    generic = ", Generic[T]" * cls.is_generic
    heads = {
        "dataclass": f"@dataclasses.dataclass(kw_only=True)\nclass {cls.name}({generic[2:]}):",
        "struct": f"class {cls.name}(msgspec.Struct{generic}, kw_only=True, forbid_unknown_fields={cls.forbids}):",
        "pydantic": f"class {cls.name}(pydantic.BaseModel{generic}, extra={'forbid' if cls.forbids else 'ignore'!r}):",
    }
    base = f"enum.{cls.kind}" if cls.kind in ENUMS else cls.kind
    body = [repr(cls.comment)] * bool(cls.comment) + ["id: int"] * is_top
    for line in cls.lines:
        default = f" = {line.default}" if line.default else ""
        body.append(f"{line.name} = enum.auto()" if cls.kind in ENUMS else f"{line.name}: {line.hint}{default}")
    if cls.limit and (number := _first_number(cls)):
        hook = "model_post_init(self, _)" if cls.kind == "pydantic" else "__post_init__(self)"
        body += [
            f"def {hook}:",
            f"    # {cls.comment}",
            f"    self.{number.name} = min(self.{number.name}, {cls.limit})",
        ]
    if cls.comment and cls.kind != "TypedDict":
        body += ["def shown(self):", "    return repr(self)"]
    return "\n    ".join([heads.get(cls.kind, f"class {cls.name}({base}):"), *body]) + "\n"


_numbers = itertools.count()


def load(source, folder, monkeypatch):
    """Run a source as a module with a file of its own."""
    name = f"release{next(_numbers)}"
    path = folder / f"{name}.py"
    path.write_text(source)
    module = types.ModuleType(name)
    monkeypatch.setitem(sys.modules, name, module)
    exec(compile(source, path, "exec", dont_inherit=True), vars(module))
    return module


# --- rows -------------------------------------------------------------------------------------------------------------

VALUES = {
    int: [0, 3, 9],
    float: [0.25, 2.0],
    str: ["abcd", "12", "2020-01-01"],
    bytes: [b"\xff", b"abc"],
    bool: [True, False],
    decimal.Decimal: [decimal.Decimal("1.5")],
    datetime.date: [datetime.date(2022, 2, 2)],
    ipaddress.IPv4Address: [ipaddress.IPv4Address(1)],
    type(None): [None],
}


def value_of(rng, hint, argument=None):
    """Return a random value of a type. `argument` stands for a type variable."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if isinstance(hint, typing.TypeVar):
        return value_of(rng, argument)
    if origin is typing.Annotated:
        note = arguments[1]
        return rng.choice([0, getattr(note, "metadata", [note])[0].le])
    if origin is typing.Literal:
        return rng.choice(arguments)
    if origin in (typing.Union, types.UnionType, typing.NotRequired):
        return value_of(rng, rng.choice(arguments))
    if origin in (list, dict, tuple):
        values = [value_of(rng, one) for one in arguments]
        return {"key": values[1]} if origin is dict else origin(values)
    if hint in VALUES:
        return rng.choice(VALUES[hint])
    if origin is None and issubclass(hint, enum.Enum):
        return rng.choice(list(hint))
    return (origin or hint)(**fields_of(rng, origin or hint, next(iter(arguments), None)))


def fields_of(rng, cls, argument=None):
    if hasattr(cls, "model_fields"):
        hints = {name: info.rebuild_annotation() for name, info in cls.model_fields.items()}
    else:
        hints = typing.get_type_hints(cls, include_extras=True)
    given = [
        name for name, hint in hints.items() if typing.get_origin(hint) is not typing.NotRequired or rng.random() < 0.7
    ]
    return {name: value_of(rng, hints[name], argument) for name in given}


def meaning(value):
    """Return a value in a form that does not depend on its classes: members and fields by their names."""
    if isinstance(value, enum.Enum):
        return f"member {value.name}"
    names = getattr(type(value), "model_fields", None) or getattr(value, "__dataclass_fields__", None)
    names = names or getattr(value, "__struct_fields__", None) or getattr(value, "_fields", None)
    if names:
        return {name: meaning(getattr(value, name)) for name in names}
    if isinstance(value, dict):
        return {name: meaning(one) for name, one in value.items()}
    if isinstance(value, (list, tuple)):
        return list(map(meaning, value))
    return repr(value)
