"""Reads options from the four sources, combines them, and checks them with the location in the message.

`Given` is a value with its origin: `source` for `pytikv config show`, `blame` for the beginning of a message. Each
source becomes a dict of option to `Given`. For an option that is a table (`Kind.is_table`) the option's entry is a dict
of field to `Given`, so that a stronger source can replace single fields of a weaker source. A whole value, such as
`tls=true` or `pytikv.TLS(...)`, replaces all fields; further fields in the same source complete that value.

Fields in text are `?breaker.window_s=5` in the URL and ``PYTIKV_BREAKER__WINDOW_S`` in the environment. The paths of
TLS (`ca`, `cert`, `key`) also have short names. `-` and `_` are equivalent in names.
"""

import dataclasses
import os
import re
from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from pytikv.errors import ConfigError
from pytikv.settings.kinds import Kind, fail, instead_of, is_switch, option_name

_ENVIRONMENT_PREFIX: Final = "PYTIKV_"
_NOT_OPTIONS: Final = frozenset({"url", "config"})  # the target of the command line, and the name of the file
_FIELD_SEPARATOR: Final = "__"


class Given(NamedTuple):
    """A raw value, its source, and the beginning of messages about the value.

    `inner`: the same for values inside a table of a file, by dotted name.
    """

    value: Any
    source: str
    blame: str = ""
    inner: Mapping[str, str] = MappingProxyType({})


Place = dict[str, "Given | dict[str, Given]"]


class Schema(NamedTuple):
    """The options: `checks` by name, and short names for fields (`aliases`, such as `ca` for `tls.ca`)."""

    checks: Mapping[str, Kind]
    aliases: Mapping[str, tuple[str, str]]

    @property
    def names(self) -> frozenset[str]:
        """All allowed names except `config`."""
        return frozenset({*self.checks, *self.aliases})

    def is_table(self, name: str) -> bool:
        """Return whether the option has fields."""
        return name in self.checks and self.checks[name].is_table


class _Reader:
    """Collects the values of one source. `where` describes the source in messages."""

    def __init__(self, schema: Schema, where: str) -> None:
        self._schema = schema
        self._where = where
        self._wholes: dict[str, Given] = {}
        self._fields: dict[str, dict[str, Given]] = {}
        self._spelled: dict[tuple[str, str], str] = {}

    def add(self, spelled: str, name: str, given: Given, field: str = "") -> None:
        """Add a value. `spelled` is the name as it was written."""
        if not field:
            name, field = self._schema.aliases.get(name, (name, ""))
        before = self._spelled.setdefault((name, option_name(field)), spelled)
        if before != spelled:
            raise ConfigError(f"option {before!r} appears twice in {self._where}, once as {spelled!r}")
        if field:
            self._fields.setdefault(name, {})[field] = given
        else:
            self._wholes[name] = given

    def place(self) -> Place:
        """Return the collected values."""
        found: Place = dict(self._wholes)
        for name, fields in self._fields.items():
            whole = self._wholes.get(name)
            found[name] = fields if whole is None else {**self._opened(name, whole), **fields}
        return found

    def _opened(self, name: str, whole: Given) -> dict[str, Given]:
        """Return the fields of a whole value, to be completed by single fields. Raises ConfigError if it is off."""
        value = self._schema.checks[name](name, whole.value)
        if value is None or value is False:
            raise ConfigError(f"option {name!r} is off in {self._where}, but its fields are set there too: remove one")
        return _fields_of(whole, value)


def _fields_of(whole: Given, value: Any) -> dict[str, Given]:
    """Return the fields of a whole value, whose checked form is `value`. A switch has none."""
    if value is None or is_switch(whole.value):
        return {}
    fields = value if isinstance(value, Mapping) else dataclasses.asdict(value)
    return {field: whole._replace(value=part) for field, part in fields.items()}


def from_arguments(schema: Schema, options: Mapping[str, Any]) -> Place:
    """Read keyword arguments. None means "not given". Raises ConfigError."""
    reader = _Reader(schema, "the arguments")
    for spelled, value in options.items():
        name = _known(spelled, schema, "in the arguments")
        if value is None or name == "config":
            continue
        if schema.is_table(name) and isinstance(value, Mapping):
            for field, part in value.items():
                reader.add(f"{spelled}.{field}", name, Given(part, "argument"), str(field))
        else:
            reader.add(spelled, name, Given(value, "argument"))
    return reader.place()


def from_query(schema: Schema, query: Mapping[str, str]) -> Place:
    """Read the query of a URL. Raises ConfigError."""
    reader = _Reader(schema, "the URL's query")
    for spelled, value in query.items():
        name, field = _split(spelled, ".", schema)
        name = _known(name, schema, "in the URL's query")
        if name != "config":
            reader.add(spelled, name, Given(value, "URL query", f"the URL's parameter {spelled!r}: "), field)
    return reader.place()


def from_environment(schema: Schema, environment: Mapping[str, str]) -> Place:
    """Read environment variables. Raises ConfigError for an unknown name that is very similar to an option."""
    reader = _Reader(schema, "the environment")
    names = schema.names | {"config"}
    for variable, value in environment.items():
        if not variable.upper().startswith(_ENVIRONMENT_PREFIX):
            continue
        name, field = _split(variable[len(_ENVIRONMENT_PREFIX) :].lower(), _FIELD_SEPARATOR, schema)
        if name in names - {"config"}:
            given = Given(value, f"environment {variable}", f"environment variable {variable}: ")
            reader.add(variable, name, given, field)
        elif name not in _NOT_OPTIONS:
            import difflib

            if near := difflib.get_close_matches(name, sorted(names), n=1, cutoff=0.85):
                wanted = _ENVIRONMENT_PREFIX + near[0].upper()
                raise ConfigError(f"unknown option in the environment: {variable!r}; did you mean {wanted!r}?")
    return reader.place()


def from_file(schema: Schema, path: Any) -> Place:
    """Read a TOML file. Raises ConfigError with the line number."""
    from pytikv.settings.document_files import read_text
    from pytikv.settings.documents import LimitExceeded, parse_toml
    from pytikv.settings.toml_lines import key_lines

    if not isinstance(path, (str, os.PathLike)):
        raise fail("config", "the path of a TOML file", path)
    shown = os.fspath(path)
    try:
        text = read_text(path)
    except LimitExceeded as error:
        raise ConfigError(f"the configuration file {shown!r} {error}") from None
    except OSError as error:
        raise ConfigError(f"cannot read the configuration file {shown!r}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ConfigError(f"the configuration file {shown!r} is not valid TOML: {error}") from error
    except ValueError as error:
        # The path is invalid.
        raise ConfigError(f"cannot read the configuration file {shown!r}: {error}") from error
    try:
        table = parse_toml(text)
    except LimitExceeded as error:
        raise ConfigError(f"the configuration file {shown!r} {error}") from None
    except ValueError as error:
        reason = str(error).replace("(at end of document)", f"(at the end, line {text.count(chr(10)) + 1})")
        raise ConfigError(f"the configuration file {shown!r} is not valid TOML: {reason}") from error
    lines = key_lines(text)
    inner = {".".join(map(option_name, path)): f"{shown}:{line}: " for path, line in lines.items()}
    reader = _Reader(schema, f"the file {shown!r}")
    for spelled, value in table.items():
        at = f"{shown}:{lines[spelled,]}"
        name = _known(spelled, schema, f"in the file {shown!r}, line {lines[spelled,]}", names=schema.names)
        if schema.is_table(name) and isinstance(value, Mapping):
            for field, part in value.items():
                at = f"{shown}:{lines[spelled, field]}"
                reader.add(f"{spelled}.{field}", name, Given(part, f"file {at}", f"{at}: ", inner), field)
        else:
            reader.add(spelled, name, Given(value, f"file {at}", f"{at}: ", inner))
    return reader.place()


def _split(spelled: str, separator: str, schema: Schema) -> tuple[str, str]:
    """Split a name into the option and its field. The field is empty if the option has none."""
    name, found, field = spelled.partition(separator)
    if found and field and schema.is_table(option_name(name)):
        return option_name(name), field
    return option_name(spelled), ""


def _known(name: str, schema: Schema, where: str, names: Iterable[str] | None = None) -> str:
    known = frozenset(schema.names | {"config"} if names is None else names)
    if option_name(name) not in known:
        raise ConfigError(f"unknown option {name!r} {where}{instead_of(option_name(name), known)}")
    return option_name(name)


def merged(schema: Schema, places: Iterable[Place]) -> Place:
    """Combine sources. Later sources have precedence."""
    found: Place = {}
    for place in places:
        for name, given in place.items():
            if isinstance(given, Given):
                found[name] = given
                continue
            below = found.get(name, {})
            if isinstance(below, Given):
                below = _fields_of(below, _checked(schema.checks[name], name, below))
            found[name] = below | given
    return found


def checked(schema: Schema, place: Place) -> dict[str, Any]:
    """Return the checked values. Raises ConfigError with the location of the wrong value."""
    return {name: _checked(schema.checks[name], name, given) for name, given in place.items()}


def _checked(check: Kind, name: str, given: Given | dict[str, Given]) -> Any:
    value = given.value if isinstance(given, Given) else {field: part.value for field, part in given.items()}
    try:
        return check(name, value)
    except ConfigError as error:
        each = {"": given} if isinstance(given, Given) else given
        parts = {f"{name}.{field}".rstrip("."): part for field, part in each.items()}
        raise ConfigError(_blame(parts, option_name(str(error))) + str(error)) from None


def _blame(parts: Mapping[str, Given], message: str) -> str:
    """Return the location for the beginning of a message: that of the most specific name that occurs in the message."""
    places = {option_name(name): part.blame for name, part in parts.items()}
    for name in list(places):
        for part in parts.values():
            places |= {path: at for path, at in part.inner.items() if path.startswith(name + ".")}
    by_depth = sorted(places, key=lambda name: -name.count("."))
    for pattern in (r"'({0}\b|{1}')", r"\b{1}\b", ""):
        for name in by_depth if pattern else places:
            if re.search(pattern.format(re.escape(name), re.escape(name.rpartition(".")[2])), message):
                return places[name]
    return ""


def sources(place: Place) -> dict[str, str]:
    """Return the source of each option, and of each field of a table (`tls.ca`)."""
    found: dict[str, str] = {}
    for name, given in place.items():
        if isinstance(given, Given):
            found[name] = given.source
            continue
        found[name] = ", ".join(dict.fromkeys(part.source for part in given.values()))
        found.update({f"{name}.{field}": part.source for field, part in given.items()})
    return found
