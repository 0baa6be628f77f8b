"""Typed attributes for JSON objects. The object stays as the server sent it, so unknown fields are preserved.

A class with these attributes is a `View`. The attribute `storage_class_name` stands for the JSON field
``storageClassName``. A missing field reads as None or as an empty view, so that ``cluster.status.tikv.phase`` needs no
checks. Setting None removes the field.
"""

from collections.abc import Mapping, MutableMapping
from typing import Any, Self, get_origin, overload

from pytikv.errors import InvalidArgument, WrongType
from pytikv.settings.documents import LimitExceeded, parse_toml, to_toml
from pytikv.settings.kinds import relatives


class View:
    """Base class of all typed objects. `raw` is the underlying JSON object. Both can be changed."""

    __slots__ = ("raw",)

    def __init__(self, raw: dict[str, Any] | None = None, /, **fields: Any) -> None:
        """Create a view of `raw`, or of a new object, and set `fields`. Raises InvalidArgument for an unknown name."""
        self.raw: dict[str, Any] = {} if raw is None else raw
        for name, value in fields.items():
            if not isinstance(getattr(type(self), name, None), _Attribute):
                known = [one for one in dir(type(self)) if isinstance(getattr(type(self), one), _Attribute)]
                raise InvalidArgument(f"{type(self).__name__} has no field {name!r}{relatives(name, known)}")
            setattr(self, name, value)

    def __eq__(self, other: object) -> bool:
        return type(self) is type(other) and isinstance(other, View) and self.raw == other.raw

    __hash__ = None  # type: ignore[assignment]  # it is mutable

    def __bool__(self) -> bool:
        """Whether any field is set."""
        return bool(self.raw)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.raw!r})"


class _Attribute[T]:
    """A field that reads as `T`."""

    def __init__(self, json_name: str = "") -> None:
        self.name = json_name

    def __set_name__(self, owner: type, name: str) -> None:
        first, *rest = name.split("_")
        self.name = self.name or first + "".join(part.capitalize() for part in rest)

    @overload
    def __get__(self, view: None, owner: type) -> Self: ...

    @overload
    def __get__(self, view: View, owner: type) -> T: ...

    def __get__(self, view: View | None, owner: type) -> Self | T:
        return self if view is None else self._read(view)

    def _read(self, view: View) -> T:
        raise NotImplementedError

    def _put(self, view: View, value: object) -> None:
        if value is None:
            view.raw.pop(self.name, None)
        else:
            view.raw[self.name] = value


class Field[T](_Attribute[T | None]):
    """A plain value: text, number, boolean, or a JSON object or list."""

    def __init__(self, kind: type[T], json_name: str = "") -> None:
        super().__init__(json_name)
        self._kind = get_origin(kind) or kind

    def _read(self, view: View) -> T | None:
        return view.raw.get(self.name)

    def __set__(self, view: View, value: T | None) -> None:
        fits = isinstance(value, self._kind) and (self._kind is bool or not isinstance(value, bool))
        if value is not None and not fits:
            wanted = self._kind.__name__
            raise WrongType(f"{type(view).__name__}.{self.name} must be of type {wanted}, not {type(value).__name__}")
        self._put(view, value)


class _ViewAttribute[T, V: View](_Attribute[T]):
    """Base class of the descriptors whose values are views."""

    def __init__(self, kind: type[V], json_name: str = "") -> None:
        super().__init__(json_name)
        self._kind = kind


class Part[V: View](_ViewAttribute[V, V]):
    """A nested object, viewed as `V`. A missing one reads as an empty view, and is created when a field is set."""

    def _read(self, view: View) -> V:
        found = view.raw.get(self.name)
        return self._kind(_LazyObject(view.raw, self.name) if found is None else found)

    def __set__(self, view: View, value: V | Mapping[str, Any] | None) -> None:
        self._put(view, _raw(view, self.name, self._kind, value))


class _LazyObject(dict[str, Any]):
    """An object that is stored in its parent when it gets its first field."""

    def __init__(self, parent: MutableMapping[str, Any], name: str) -> None:
        super().__init__()
        self._join = (parent, name)

    def __setitem__(self, key: str, value: Any) -> None:
        super().__setitem__(key, value)
        parent, name = self._join
        if parent.get(name) is not self:
            parent[name] = self


class Many[V: View](_ViewAttribute[list[V], V]):
    """A list of objects."""

    def _read(self, view: View) -> list[V]:
        return [self._kind(one) for one in view.raw.get(self.name) or ()]

    def __set__(self, view: View, value: list[V] | None) -> None:
        self._put(view, None if value is None else [_raw(view, self.name, self._kind, one) for one in value])


class Named[V: View](_ViewAttribute[dict[str, V], V]):
    """Objects by name."""

    def _read(self, view: View) -> dict[str, V]:
        return {name: self._kind(one) for name, one in (view.raw.get(self.name) or {}).items()}

    def __set__(self, view: View, value: Mapping[str, V] | None) -> None:
        found = None if value is None else {name: _raw(view, self.name, self._kind, one) for name, one in value.items()}
        self._put(view, found)


class Config(_Attribute[dict[str, Any]]):
    """A configuration file: stored as TOML text, read as an object.

    Accepts both. If the configuration were stored as an object, the operator would drop the settings that it does not
    know.
    """

    def _read(self, view: View) -> dict[str, Any]:
        found = view.raw.get(self.name) or {}
        return _parsed(found, f"{type(view).__name__}.{self.name}") if isinstance(found, str) else found

    def __set__(self, view: View, value: str | Mapping[str, Any] | None) -> None:
        self._put(view, None if value is None else config_text(value, f"{type(view).__name__}.{self.name}"))


def config_text(value: str | Mapping[str, Any], what: str) -> str:
    """Return a configuration as TOML text. Raises InvalidArgument with a message that begins with `what`."""
    if not isinstance(value, str):
        return to_toml(value, what)
    _parsed(value, what)
    return value


def _parsed(text: str, what: str) -> dict[str, Any]:
    try:
        return parse_toml(text)
    except LimitExceeded as error:
        raise InvalidArgument(f"{what} {error}") from None
    except ValueError as error:
        raise InvalidArgument(f"{what} is not valid TOML: {error}") from None


def _raw(view: View, name: str, kind: type[View], value: object) -> Any:
    if value is None or isinstance(value, dict):
        return value
    if not isinstance(value, kind):
        raise WrongType(f"{type(view).__name__}.{name} must be of type {kind.__name__}, not {type(value).__name__}")
    return value.raw
