"""The adapters for the kinds of records: dataclasses, msgspec structs, pydantic models and protobuf messages.

An *adapter* is a subclass of `classes.Records`. `records_of` chooses it for a table's class. `views` reads the fields
of a class, and `allowlists` decides whether it runs code. `rebuilt` has the updates that all adapters but protobuf's
share. A nested class has no adapter, but a `libraries.Library`, which this module registers.

Only this package knows the names of the kinds. Other code reads the attribute of the adapter or library that it
depends on.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from pytikv.introspection.libraries import is_pydantic_dataclass, resolved_hints
from pytikv.model.errors import SchemaError, shown
from pytikv.model.records import libraries
from pytikv.model.records.fields import view_of
from pytikv.model.records.hints import HIDDEN_TYPE
from pytikv.model.records.kinds.protobuf.library import FINDERS as PROTOBUF_FINDERS
from pytikv.model.records.kinds.pydantic.library import FINDERS as PYDANTIC_FINDERS
from pytikv.model.records.kinds.views import Annotations, kind_of

if TYPE_CHECKING:
    from pytikv.model.records.classes import Records

_KINDS: Final = "a dataclass, a msgspec Struct, a pydantic model or a generated protobuf message"

libraries.register(Annotations(), PYDANTIC_FINDERS | PROTOBUF_FINDERS)


def records_of[R](cls: type[R], table: str, codec: str = "json") -> Records[R]:
    """Return the `Records` for a table's class. Raises SchemaError if that kind of class is not supported."""
    # Programs that only inspect stored tables need no adapter.
    from pytikv.model.records.classes import require_msgspec
    from pytikv.model.records.kinds.dataclass import DataclassRecords
    from pytikv.model.records.kinds.protobuf.records import MessageRecords
    from pytikv.model.records.kinds.pydantic.records import ModelRecords, PydanticDataclassRecords
    from pytikv.model.records.kinds.struct import StructRecords

    if not isinstance(cls, type):
        raise SchemaError(f"{_caller(table)}: cls must be {_KINDS}, not {shown(cls)}")
    kind = kind_of(cls)
    if kind not in ("dataclass", "struct", "protobuf", "pydantic"):
        raise SchemaError(f"{_caller(table)}: {cls.__name__} is not {_KINDS}")
    require_msgspec("tables")
    if kind in ("dataclass", "struct"):
        _check_class(cls, table)

    view = view_of(cls)
    assert view is not None
    if is_pydantic_dataclass(cls):
        return PydanticDataclassRecords(view, table)
    if kind == "pydantic":
        return ModelRecords(view, table, codec)
    if kind == "protobuf":
        return MessageRecords(view, table)
    if kind == "struct":
        return StructRecords(view, table)
    return DataclassRecords(view, table)


def _caller(table: str) -> str:
    from pytikv.model.records.values import NO_TABLE

    return "columns" if table == NO_TABLE else f"table {table!r}"


def _check_class(cls: Any, table: str) -> None:
    if hasattr(cls, "__struct_config__") and cls.__struct_config__.array_like:
        raise SchemaError(f"{_caller(table)}: {cls.__name__} is array_like, but tables store fields by name")
    try:
        resolved_hints(cls)
    except NameError as error:
        raise SchemaError(f"class {cls.__name__}: cannot read its type hints: {error}") from error
    except (AttributeError, TypeError) as error:
        raise SchemaError(f"class {cls.__name__}: cannot read its type hints: {error}. {HIDDEN_TYPE}") from error
