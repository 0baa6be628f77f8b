"""Make the same class with each library of records."""

import dataclasses

import msgspec
import pydantic
import sqlmodel

PYDANTIC_KINDS = ("pydantic", "pydantic dataclass", "sqlmodel")
KINDS = ("dataclass", "struct", *PYDANTIC_KINDS)


def record_class(kind, tidy=None, **fields):
    """Return a class whose fields are given as pairs of type and default. `tidy` runs on each new record."""
    members = {name: default for name, (_, default) in fields.items()}
    members["__annotations__"] = {name: hint for name, (hint, _) in fields.items()}
    members["__module__"] = __name__
    base = {"struct": msgspec.Struct, "pydantic": pydantic.BaseModel, "sqlmodel": sqlmodel.SQLModel}.get(kind, object)
    if tidy and issubclass(base, pydantic.BaseModel):
        members["tidy"] = pydantic.model_validator(mode="after")(lambda self: tidy(self) or self)
    elif tidy:
        members["__post_init__"] = tidy
    cls = type(base)("Record", (base,), members)
    if kind == "dataclass":
        return dataclasses.dataclass(cls)
    if kind == "pydantic dataclass":
        return pydantic.dataclasses.dataclass(cls)
    return cls
