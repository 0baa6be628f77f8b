"""Converts configurations of PD, TiKV and TiDB to TOML text, as the operators' objects should contain them.

Operator v1 also accepts configurations as objects, but drops the settings that it does not know.
"""

import copy
from collections.abc import Iterator, Mapping
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.k8s.fields import config_text
from pytikv.settings.documents import parse_toml

_OWNERS: Final = ("spec.pd", "spec.tikv", "spec.tidb", "spec.template.spec")


def read_config(config: str | Mapping[str, Any] | None, what: str) -> dict[str, Any]:
    """Return a configuration as a new object. Raises InvalidArgument with a message that begins with `what`."""
    return parse_toml(config_text(config or "", what))


def setting(values: Any, path: str) -> Any:
    """Return the value at a dotted path such as ``storage.api-version``, or None if the setting is missing."""
    for name in path.split("."):
        values = values.get(name) if isinstance(values, Mapping) else None
    return values


def has_config_objects(raw: Mapping[str, Any]) -> bool:
    """Return whether an object or a patch contains a configuration that is not TOML text."""
    return any(True for _ in _with_objects(raw))


def write_configs(raw: Mapping[str, Any], current: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Return an object or a patch with its configurations as TOML text, merged into those of `current` if given."""
    made = copy.deepcopy(dict(raw))
    for path, owner in _with_objects(made):
        config = owner["config"]
        if current is not None:
            before = setting(current, f"{path}.config") or {}
            config = merged(read_config(before, f"{path}.config") if isinstance(before, str) else before, config)
        owner["config"] = config_text(config, f"{path}.config")
    return made


def configs_as_objects(patch: Mapping[str, Any]) -> dict[str, Any]:
    """Return a patch with its configurations as objects, which are merged. Text would replace a configuration."""
    made = copy.deepcopy(dict(patch))
    for path in _OWNERS:
        config = setting(made, f"{path}.config")
        if isinstance(config, str):
            setting(made, path)["config"] = read_config(config, f"{path}.config")
        elif config is not None and not isinstance(config, Mapping):
            raise InvalidArgument(f"{path}.config must be TOML text or a mapping, not {type(config).__name__}")
    return made


def _with_objects(raw: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    for path in _OWNERS:
        owner = setting(raw, path)
        if isinstance(owner, dict) and isinstance(owner.get("config"), dict):
            yield path, owner


def merged(before: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Apply a JSON merge patch (RFC 7386): None removes a field, and a list replaces a list."""
    made = dict(before)
    for name, value in changes.items():
        if value is None:
            made.pop(name, None)
        elif isinstance(value, Mapping):
            inner = made.get(name)
            made[name] = merged(inner if isinstance(inner, Mapping) else {}, value)
        else:
            made[name] = value
    return made
