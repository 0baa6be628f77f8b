"""Rejects classes with pydantic's future-time types, whose stored rows would become invalid as time passes."""

from typing import Any, Final

from pytikv.introspection.libraries import has_pydantic_schema, pydantic_schema
from pytikv.model.errors import SchemaError
from pytikv.model.records.classes import Records
from pytikv.model.records.hints import reachable

_FUTURE_TYPES: Final = ("FutureDate", "FutureDatetime")


def refuse_future_times(records: Records[Any]) -> None:
    """Raise SchemaError if pydantic requires a time of the class, at any depth, to be in the future."""
    for field in records.fields.values():
        if any(map(_requires_future, reachable(field.hint))):
            raise _refusal(records, f"field {field.name!r}")
    if _requires_future(records.cls):
        raise _refusal(records, f"a field of {records.cls.__name__}")


def _refusal(records: Records[Any], field: str) -> SchemaError:
    return SchemaError(
        f"table {records.table!r}: {field} cannot be a FutureDatetime or FutureDate, because no scan could read its "
        "row once the time has passed: declare a datetime or a date, and check it before you write"
    )


def _requires_future(hint: Any) -> bool:
    if getattr(hint, "__name__", "") in _FUTURE_TYPES:
        return True
    # Only pydantic's own schema shows the constraint of `Annotated[AwareDatetime, FutureDatetime]`.
    waiting: list[Any] = [pydantic_schema(hint)] if has_pydantic_schema(hint) else []
    seen: set[int] = set()
    while waiting:
        part = waiting.pop()
        if not isinstance(part, (dict, list, tuple)) or id(part) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, dict) and part.get("now_op") == "future":
            return True
        waiting.extend(part.values() if isinstance(part, dict) else part)
    return False
