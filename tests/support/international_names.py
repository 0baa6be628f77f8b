"""A program that writes or reads tables whose field names are not ASCII: `python FILE write|read FOLDER`.

Python caches the UTF-8 form of a name when a record is first encoded, so only a process that has written nothing shows
whether reads find such fields. Equal names may be one object. So each case has names of its own, and each table meets
only one operation before its stored value is examined.
"""

import collections
import dataclasses
import itertools
import json
import pathlib
import sys
import types
import typing

import msgspec
import pydantic

import pytikv
from pytikv.model import Migrations, Table
from pytikv.model.bulk import load

WORDS = itertools.cycle(["höhe", "цена", "価格", "ύψος", "سعر", "𠮷田"])
VALUE = 73737
T = typing.TypeVar("T")


def dataclass(name, hint=int, **options):
    return dataclasses.make_dataclass(
        "Record", [("id", int, 1), ("note", str, ""), (name, hint | None, None)], **options
    )


def struct(name, hint=int, **options):
    return msgspec.defstruct("Record", [("id", int, 1), ("note", str, ""), (name, hint | None, None)], **options)


def model(name, hint=int):
    return pydantic.create_model("Record", id=(int, 1), note=(str, ""), **{name: (hint | None, None)})


def inner(name, hint=int, **options):
    return dataclasses.make_dataclass("Inner", [(name, hint, 0)], **options)


def at_top(make):
    return lambda name: make(name)(**{name: VALUE})


def nested(make, hint=lambda cls: cls, value=lambda one: one, outer=dataclass):
    def record(name):
        cls = make(name)
        return outer("inner", hint(cls))(inner=value(cls(**{name: VALUE})))

    return record


def required(name):
    return dataclasses.make_dataclass("Record", [(name, int), ("id", int, 1), ("note", str, "")])


def inherited(name):
    return dataclasses.make_dataclass("Child", [], bases=(dataclass(name),))


def pydantic_dataclass(name):
    members = {"__annotations__": {"id": int, "note": str, name: int}, "id": 1, "note": "", name: 0}
    return pydantic.dataclasses.dataclass(type("Record", (), members))


def attrs_class(name):
    import attrs

    return attrs.define(type("Inner", (), {"__annotations__": {name: int}, name: 0}), slots=False)


def typed_dict(name):
    return typing.TypedDict("Inner", {name: int}, total=False)


def renamed(name):
    return struct("size", rename={"size": name})(size=VALUE)


def tagged(name):
    one, other = (msgspec.defstruct(tag, [("size", int)], tag=tag, tag_field=name) for tag in ("One", "Other"))
    return dataclass("inner", one | other)(inner=other(VALUE))


def in_named_tuple(name):
    cls = inner(name)
    pair = typing.NamedTuple("Pair", [("first", cls)])  # noqa: UP014
    return dataclass("inner", pair)(inner=pair(cls(VALUE)))


def generic(name):
    cls = inner(f"{name}_inner")
    box = dataclasses.make_dataclass("Box", [(name, T | None, None)], bases=(typing.Generic[T],))
    return dataclass("inner", box[cls])(inner=box(cls(VALUE)))


def bound(name):
    cls = inner(name)
    variable = typing.TypeVar("variable", bound=cls)
    box = dataclasses.make_dataclass("Box", [("content", variable)], bases=(typing.Generic[variable],))
    return dataclass("inner", box)(inner=box(cls(VALUE)))


def recursive(name):
    module = sys.modules[name] = types.ModuleType(name)
    fields = [(name, int, 0), ("next", "Node | None", None)]
    node = module.Node = dataclasses.make_dataclass("Node", fields)
    node.__module__ = name
    return dataclass("inner", node)(inner=node(0, node(VALUE)))


KINDS = {
    "dataclass": at_top(dataclass),
    "required": at_top(required),
    "slots": at_top(lambda name: dataclass(name, slots=True)),
    "inherited": at_top(inherited),
    "struct": at_top(struct),
    "renamed": renamed,
    "pydantic": at_top(model),
    "pydantic_dataclass": at_top(pydantic_dataclass),
    "nested": nested(inner),
    "in_struct": nested(inner, outer=struct),
    "in_pydantic": nested(inner, outer=model),
    "in_containers": nested(inner, lambda cls: dict[str, list[cls | int]], lambda one: {"a": [1, one]}),
    "in_named_tuple": in_named_tuple,
    "annotated": nested(inner, lambda cls: typing.Annotated[typing.NewType("New", cls), "a note"]),
    "typed_dict": nested(typed_dict),
    "named_tuple": nested(lambda name: typing.NamedTuple("Inner", [(name, int)])),
    "attrs": nested(attrs_class),
    "tagged": tagged,
    "generic": generic,
    "bound": bound,
    "recursive": recursive,
}
Case = collections.namedtuple("Case", "label table record operation with_migrations")


def cases():
    """Yield each kind of class with each codec. The other operations get a class at the top and a nested one."""
    chosen = [(kind, codec, "get", False) for kind in KINDS for codec in ("json", "msgpack")]
    chosen += [(kind, "json", "get", True) for kind in ("dataclass", "nested", "typed_dict", "tagged")]
    chosen += itertools.product(("dataclass", "nested"), ["json"], ("select", "update", "load"), (False, True))
    for number, (kind, codec, operation, with_migrations) in enumerate(chosen):
        record = KINDS[kind](sys.intern(f"{next(WORDS)}_{number}"))
        label = f"{kind} {codec} {operation}" + " managed" * with_migrations
        yield Case(label, Table(f"t{number}", type(record), key="id", codec=codec), record, operation, with_migrations)


def write(db, folder):
    chosen = list(cases())
    migrations = Migrations(folder / "migrations")
    migrations.make([case.table for case in chosen if case.with_migrations], "initial")
    migrations.apply(db)
    for case in chosen:
        if case.operation == "load":
            (folder / f"{case.table.name}.jsonl").write_bytes(msgspec.json.encode(case.record))
        else:
            case.table.put(db, case.record)


def read_back(db, folder, case):
    table = case.table
    if case.operation == "select":
        return table.select().allow_scan().all(db)[0]
    if case.operation == "update":
        table.update(db, 1, note="seen")
        table.update(db, 1, note="")
    if case.operation == "load":
        load(db, table, folder / f"{table.name}.jsonl")
    return table.get(db, 1)


def read(db, folder):
    outcomes = {}
    for case in cases():
        try:
            outcomes[case.label] = "kept" if read_back(db, folder, case) == case.record else "lost"
        except pytikv.TikvError as error:
            outcomes[case.label] = type(error).__name__
    print(json.dumps(outcomes))


if __name__ == "__main__":
    with pytikv.connect(f"embedded://{sys.argv[2]}/store") as client:
        {"write": write, "read": read}[sys.argv[1]](client, pathlib.Path(sys.argv[2]))
