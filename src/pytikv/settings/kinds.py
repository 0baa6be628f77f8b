"""The kinds of options: how a value is converted and checked, and the message for a wrong value.

A `Kind` is called with the option's name and a raw value, which may be text. The call returns the converted value, or
raises a `ConfigError` with the option's name and the allowed values. Converted values are accepted unchanged. `record`
makes a kind from a frozen dataclass, whose fields can have kinds too: a table in TOML, a switch in text. The class may
check itself in `__post_init__`, and raise ConfigError or ValueError.

Messages repeat a wrong value only if it is short and the option's name does not look secret.
"""

import dataclasses
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal

from pytikv.errors import ConfigError
from pytikv.settings.units import parse_duration

Labels = tuple[tuple[str, str], ...]

_TRUE: Final = frozenset({"1", "true", "yes", "on"})
_SWITCHES: Final = _TRUE | {"0", "false", "no", "off"}
FOR_TIMEOUT: Final = "to limit the time of a call, put it in `with pytikv.deadline(seconds):`"
FOR_TTL: Final = (
    "the store has no TTL in API v1: write without ttl, or use a new store with API v2, as with "
    "`pytikv serve --api-version 2`"
)
_FOR_RETRIES: Final = (
    "limit the attempts of a transaction with db.run(function, attempts=3), and the requests of each call with "
    "connect(url, retry=pytikv.RetryPolicy(max_attempts=3))"
)
_SECRET: Final = re.compile(
    r"pass(word|wd|phrase)?\b|secret|token|credential|api_?key|private_?key|auth", re.IGNORECASE
)
_SHOWN_CHARACTERS: Final = 32


@dataclasses.dataclass(frozen=True, slots=True, eq=False)
class Kind:
    """Converts an option's value. `allowed` describes the valid values, for messages and for `pytikv config show`.

    `is_table`: the option has fields, which may come from different sources (`[breaker]`, `?breaker.window_s=5`).
    """

    allowed: str
    read: Callable[[str, Any], Any]
    is_table: bool = False

    def __call__(self, name: str, value: Any) -> Any:
        """Return the value. Raises ConfigError."""
        return self.read(name, value)


def kind(check: Callable[[str, Any], Any], *, view: Literal["all", "raw"] | None = None) -> dict[str, Any]:
    """Return the metadata of a dataclass field that `check` converts.

    `view` names the clients whose `with_options` may change the option. None: it is fixed after `connect`.
    """
    return {"check": check, "view": view}


class Checked:
    """Base class of a frozen dataclass that converts and checks each field by its `kind`."""

    __slots__ = ()

    def __post_init__(self) -> None:
        for one in dataclasses.fields(self):  # type: ignore[arg-type]  # every subclass is a dataclass
            value = getattr(self, one.name)
            if value is not None or one.default is not None:
                object.__setattr__(self, one.name, one.metadata["check"](one.name, value))


def option_name(name: str) -> str:
    """Return the name with `_` instead of `-`."""
    return name.replace("-", "_")


def is_secret(name: str) -> bool:
    """Return whether values with this name must not be shown."""
    return _SECRET.search(option_name(name)) is not None


def relatives(name: str, known: Iterable[str]) -> str:
    """Return a suggestion of similar names, for the end of a message about an unknown name."""
    import difflib

    near = difflib.get_close_matches(name, sorted(known), n=3, cutoff=0.6)
    return f"; did you mean {' or '.join(repr(one) for one in near)}?" if near else ""


def instead_of(name: str, known: Iterable[str]) -> str:
    """Like `relatives`, for an option of a client or a transaction. Some names are known from other libraries."""
    if name in ("max_retries", "retries", "max_attempts"):
        return f": {_FOR_RETRIES}"
    if name == "timeout":
        return f": {FOR_TIMEOUT}"
    return relatives(name, known)


def fail(name: str, wanted: str, value: object) -> ConfigError:
    """Return the error for a value that is not `wanted`."""
    shown = f"{value!r}" if isinstance(value, (bool, int, float)) else f"a {type(value).__name__}"
    if isinstance(value, str) and len(value) <= _SHOWN_CHARACTERS:
        shown = repr(value)
    return ConfigError(f"option {name!r} must be {wanted}" + ("" if is_secret(name) else f", not {shown}"))


def _ranged(wanted: str, convert: Callable[[str], Any], types: tuple[type, ...], low: float, high: float) -> Kind:
    def read(name: str, value: Any) -> Any:
        if isinstance(value, str):
            try:
                value = convert(value)
            except ValueError:
                raise fail(name, wanted, value) from None
        is_right = isinstance(value, types) and not isinstance(value, bool)
        if not is_right or not low <= value <= high:
            raise fail(name, wanted, value)
        return value

    return Kind(wanted, read)


def number(low: float, high: float, what: str = "a number") -> Kind:
    """A float from `low` to `high`, both included."""
    ranged = _ranged(f"{what} between {low:g} and {high:g}", float, (int, float), low, high)
    return Kind(ranged.allowed, lambda name, value: float(ranged(name, value)))


def seconds(low: float = 0.001, high: float = 86_400.0) -> Kind:
    """Seconds, as a float; in text also with a unit, as in ``500ms``, ``5s``, ``1h30m``."""
    ranged = number(low, high, "a number of seconds")
    return Kind(ranged.allowed, lambda name, value: ranged(name, _without_unit(value)))


def _without_unit(value: Any) -> Any:
    found = parse_duration(value) if isinstance(value, str) else None
    return value if found is None else found


def integer(low: int, high: int) -> Kind:
    """An int from `low` to `high`, both included."""
    return _ranged(f"an integer between {low} and {high}", int, (int,), low, high)


def is_switch(value: Any) -> bool:
    """Return whether a value is a bool, or a text such as ``on`` or ``false``."""
    return isinstance(value, bool) or (isinstance(value, str) and value.lower() in _SWITCHES)


def _read_boolean(name: str, value: Any) -> bool:
    if not is_switch(value):
        raise fail(name, "true or false", value)
    return str(value).lower() in _TRUE


boolean: Final = Kind("true or false", _read_boolean)


def _read_text(name: str, value: Any) -> str:
    if not isinstance(value, str):
        raise fail(name, "a string", value)
    return value


text: Final = Kind("a string", _read_text)


def choice(*choices: str) -> Kind:
    """One of some strings."""
    wanted = "one of " + ", ".join(repr(one) for one in choices)

    def read(name: str, value: Any) -> str:
        if not isinstance(value, str) or value not in choices:
            raise fail(name, wanted, value)
        return value

    return Kind(wanted, read)


def _read_version(name: str, value: Any) -> int:
    if isinstance(value, str) and value.lower() in ("1ttl", "v1ttl"):
        # Clients of a v1ttl store use version 1.
        return 1
    if isinstance(value, str):
        value = value.lower().removeprefix("v")
    found: int = _VERSIONS(name, value)
    return found


_VERSIONS: Final = integer(1, 2)
version: Final = Kind("1, 2 or 1ttl", _read_version)


def _read_utf8(name: str, value: Any) -> bytes:
    if isinstance(value, str):
        return value.encode()
    if not isinstance(value, bytes):
        raise fail(name, "bytes", value)
    return value


utf8: Final = Kind("bytes; in text, encoded as UTF-8", _read_utf8)


def pairs(name: str, value: Any, wanted: str) -> Labels:
    """Return the pairs of texts in ``a=1,b=2``, a mapping, a list or a tuple. Raises the ConfigError of `fail`."""
    found = value
    if isinstance(value, str):
        found = [tuple(map(str.strip, part.split("=", 1))) for part in value.split(",") if part]
    elif isinstance(value, Mapping):
        found = list(value.items())
    if not isinstance(found, (tuple, list)) or not all(map(_is_pair_of_text, found)):
        raise fail(name, wanted, value)
    return tuple((key, text) for key, text in found)


def _is_pair_of_text(pair: Any) -> bool:
    return isinstance(pair, tuple) and len(pair) == 2 and all(isinstance(part, str) for part in pair)


_LABELS: Final = "labels such as 'zone=z1,host=h2' or {'zone': 'z1'}"
labels: Final = Kind(_LABELS, lambda name, value: pairs(name, value, _LABELS))


def function(what: str) -> Kind:
    """A callable, which cannot be given as text. `what` describes the callable."""

    def read(name: str, value: Any) -> Any:
        if isinstance(value, (str, Mapping)):
            raise ConfigError(f"option {name!r} must be {what}: pass it to connect, not as text")
        if not callable(value):
            raise fail(name, what, value)
        return value

    return Kind(what, read)


def record(cls: type, *, switch: bool = True, checks: Mapping[str, Kind] | None = None) -> Kind:
    """A frozen dataclass, given as an instance, as a mapping of its fields, or with `switch` as a boolean.

    True means an instance with the defaults, False means None. Fields in a mapping are converted by their kind, from
    `checks` or the field's metadata.
    """
    names = [field.name for field in dataclasses.fields(cls)]
    switched = "true, false, or " if switch else ""
    wanted = f"{switched}pytikv.{cls.__name__}({', '.join(f'{name}=...' for name in names)})"

    def read(name: str, value: Any) -> Any:
        if isinstance(value, Mapping):
            return _build(cls, name, value, checks or {})
        if switch and isinstance(value, (bool, str)):
            return cls() if boolean(name, value) else None
        if not isinstance(value, cls):
            raise fail(name, wanted, value)
        return value

    return Kind(wanted, read, is_table=True)


def _build(cls: type, name: str, table: Mapping[Any, Any], checks: Mapping[str, Kind]) -> Any:
    fields = {field.name: field for field in dataclasses.fields(cls) if field.init}
    given: dict[str, Any] = {}
    for key, value in table.items():
        known = option_name(str(key))
        if known not in fields:
            raise ConfigError(
                f"option {name!r} has no field {key!r}; it has {', '.join(fields)}{relatives(known, fields)}"
            )
        check = checks.get(known) or fields[known].metadata.get("check")
        given[known] = check(f"{name}.{known}", value) if check is not None and value is not None else value
    try:
        return cls(**given)
    except (ValueError, TypeError) as error:
        raise ConfigError(f"option {name!r}: {error}") from None
    except ConfigError as error:
        raise error if repr(name)[:-1] in str(error) else ConfigError(f"option {name!r}: {error}") from None
