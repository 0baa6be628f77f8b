"""The answers of protobuf to code that walks through nested classes."""

from collections.abc import Callable, Collection, Iterable
from typing import Any, Final

from pytikv.model.records.fields import ClassView, Field, classes_of
from pytikv.model.records.hints import per_class
from pytikv.model.records.kinds.protobuf.descriptors import has_own_json, is_message
from pytikv.model.records.kinds.protobuf.dicts import message_values
from pytikv.model.records.kinds.protobuf.hints import message_hints
from pytikv.model.records.kinds.protobuf.values import compared, plain
from pytikv.model.records.kinds.views import Annotations
from pytikv.model.records.libraries import Library

_hints_of: Final = per_class(message_hints)


class _Containers(Annotations):
    """The lists and maps that messages hold."""

    def plain(self, value: Any) -> Any:
        return plain(value)

    def compared(self, value: Any) -> Any:
        return compared(value)


class _Messages(_Containers):
    """Generated messages."""

    lists_fields = True
    # `Struct` passes for a mapping, but its comparison with a dict fails for some contents.
    equals_builtins = False

    def view(self, hint: Any) -> ClassView:
        # A table reads a field that is not set as None. The runtime in pure Python makes each field a property.
        fields = [Field(name, one, classes_of(one), lambda: None, (None,)) for name, one in _hints_of(hint).items()]
        return ClassView(hint, tuple(fields), "message", has_properties=False)

    def member_hints(self, cls: Any) -> dict[str, Any]:
        return {} if has_own_json(cls) else _hints_of(cls)

    def aliases(self, cls: Any) -> dict[str, str]:
        return {one.json_name: one.name for one in cls.DESCRIPTOR.fields if one.json_name not in _hints_of(cls)}

    def is_unset(self, record: Any, name: str) -> bool:
        return bool(record.DESCRIPTOR.fields_by_name[name].has_presence) and not record.HasField(name)

    def plain_class(self, cls: Any) -> type | None:
        found = type(plain(cls()))
        return None if found is cls else found

    def picker(self, names: Collection[str]) -> Callable[[Any], Iterable[Any]]:
        return lambda record: message_values(record).values()


_CONTAINERS: Final = _Containers()
_MESSAGES: Final = _Messages()

FINDERS: Final[dict[str, Callable[[Any], Library | None]]] = {
    "MergeFrom": lambda cls: _MESSAGES if is_message(cls) else _CONTAINERS
}
