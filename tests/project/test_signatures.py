"""Every call that a released version accepted is still accepted, with the same defaults.

`python -m tests.project.test_signatures` printed `released_signatures.json`, with the source of commit 447a041.
"""

import dataclasses
import enum
import importlib
import inspect
import json
import pkgutil
from pathlib import Path

import pytest

RELEASED = Path(__file__).with_name("released_signatures.json")
MODULES = """pytikv pytikv.cluster pytikv.k8s pytikv.logging pytikv.metrics pytikv.model pytikv.model.bulk
    pytikv.model.export pytikv.model.patterns pytikv.testing pytikv.tracing"""
RETURNED = "pytikv.client.batch_result:BatchResult pytikv.client.raw.batch_writer:RawBatchWriter"


def parameters(function):
    """Return the parameters as Python writes them, without `self` and `*args`. `...` stands for a complex default."""
    found, is_positional = [], True
    for parameter in inspect.signature(function).parameters.values():
        if parameter.name == "self" or parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            continue
        if is_positional and parameter.kind is parameter.KEYWORD_ONLY:
            found, is_positional = [*found, "*"], False
        text = parameter.name + "/" * (parameter.kind is parameter.POSITIONAL_ONLY)
        if parameter.default is not parameter.empty:
            is_plain = isinstance(parameter.default, int | float | str | bytes | enum.Enum | None)
            text += f"={parameter.default!r}" if is_plain else "=..."
        found.append(text)
    return found


def breaks(released, today):
    """Return the parameters for which a released call would fail or do something else."""
    positional = released[: released.index("*")] if "*" in released else released
    moved = [text for at, text in enumerate(positional) if today[at : at + 1] != [text]]
    changed = [text for text in released[len(positional) + 1 :] if text not in today]
    required = [text for text in today if text != "*" and "=" not in text and text not in released]
    return moved + changed + required


def public_callables():
    """Yield the names of the public functions, classes and methods, as `pkgutil.resolve_name` takes them."""
    names = [f"{module}:{name}" for module in MODULES.split() for name in importlib.import_module(module).__all__]
    for name in [*names, *RETURNED.split()]:
        value = pkgutil.resolve_name(name)
        if inspect.isfunction(value):
            yield name
        elif inspect.isclass(value):
            # Users do not construct clients and what clients return.
            is_constructed = is_ours(value.__init__) and not value.__module__.startswith("pytikv.client")
            if is_constructed or dataclasses.is_dataclass(value) or issubclass(value, tuple):
                yield name
            yield from (f"{name}.{each}" for each in dir(value) if each[0] != "_" and is_ours(getattr(value, each, 0)))


def is_ours(value):
    return (inspect.isfunction(value) or inspect.ismethod(value)) and value.__module__.startswith("pytikv")


def test_released_calls_keep_their_parameters_and_defaults():
    released = json.loads(RELEASED.read_text())
    found = {name: breaks(old, parameters(pkgutil.resolve_name(name))) for name, old in released.items()}
    assert {name: broken for name, broken in found.items() if broken} == {}


@pytest.mark.parametrize(
    ("today", "broken"),
    [
        (lambda key, ttl=0, new=1, *, size=256, more=None: None, []),
        (lambda key, ttl=0, size=256: None, []),
        (lambda key, ttl=0, *, size=None: None, ["size=256"]),
        (lambda key, *, ttl=0, size=256: None, ["ttl=0"]),
        (lambda key, /, ttl=0, *, size=256: None, ["key", "key/"]),
        (lambda key, ttl=0, *, size=256, new: None, ["new"]),
    ],
)
def test_what_counts_as_a_break(today, broken):
    assert breaks(["key", "ttl=0", "*", "size=256"], parameters(today)) == broken


if __name__ == "__main__":
    lines = (f'"{name}": {json.dumps(parameters(pkgutil.resolve_name(name)))}' for name in public_callables())
    print("{\n" + ",\n".join(lines) + "\n}")
