"""Documented names keep their parameters and defaults, unless the changelog gives an upgrade step.

`released_signatures.json` has the parameters of each function, method and class, the options of each command, and null
for other names. `python -m tests.project.test_signatures` records what is new. It records a break only if the changelog
mentions the name.
"""

import dataclasses
import enum
import inspect
import json
import pkgutil
import re
import sys
from pathlib import Path

import pytest

from tests.support.command_tree import COMMANDS
from tests.support.public_names import COMMAND, is_ours, public_names
from tests.support.releases import UNRELEASED_CHANGES

RELEASED = Path(__file__).with_name("released_signatures.json")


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
    # A required keyword may get a default.
    kept = {*today, *(text.partition("=")[0] for text in today)}
    changed = [text for text in released[len(positional) + 1 :] if text not in kept]
    required = [text for text in today if text != "*" and "=" not in text and text not in released]
    return moved + changed + required


def signature_of(name):
    """Return the parameters of a name, or None if users do not call it. Raises if the name does not exist."""
    if name.startswith(COMMAND):
        options = [one for one in COMMANDS[name.removeprefix(COMMAND).strip()].params if one.opts[0][0] == "-"]
        return ["*", *(word + ("" if one.required else "=...") for one in options for word in one.opts)]
    value = pkgutil.resolve_name(name)
    if not inspect.isclass(value):
        return parameters(value) if is_ours(value) else None
    # Users do not construct clients and what clients return.
    is_constructed = is_ours(value.__init__) and not value.__module__.startswith("pytikv.client")
    return parameters(value) if is_constructed or dataclasses.is_dataclass(value) or issubclass(value, tuple) else None


def broken_promises(released):
    found = {}
    for name, old in released.items():
        try:
            today = signature_of(name)
        except ImportError, AttributeError, KeyError:
            found[name] = ["it no longer exists"]
            continue
        if old is not None and (broken := ["it is no longer called"] if today is None else breaks(old, today)):
            found[name] = broken
    return found


def unannounced(broken, changelog):
    """Return the broken names that the code spans of a changelog do not mention. A class stands for its members."""
    mentioned = set(re.findall(r"[\w-]+", " ".join(re.findall(r"`([^`]+)`", changelog))))

    def is_announced(name):
        words = re.findall(r"[\w-]+", name.rpartition(":")[2])
        owner = name.rpartition(".")[0]
        return words[-1].removeprefix("Async") in mentioned or (owner in broken and is_announced(owner))

    return [name for name in broken if not is_announced(name)]


def additions(released):
    today = {name: signature_of(name) for name in public_names()}
    return {name: signature for name, signature in today.items() if released.get(name, ...) != signature}


def test_released_calls_keep_their_parameters_and_defaults():
    assert broken_promises(json.loads(RELEASED.read_text())) == {}, "see the docstring of this file"


def test_every_public_name_is_recorded():
    assert additions(json.loads(RELEASED.read_text())) == {}, "run `python -m tests.project.test_signatures`"


def test_missing_and_new_names_are_noticed():
    gone = ["pytikv:Gone", "pytikv:RawClient.gone", f"{COMMAND} gone"]
    assert list(broken_promises(dict.fromkeys(gone))) == gone
    assert broken_promises({f"{COMMAND} get": ["*", "--gone=..."]}) == {f"{COMMAND} get": ["--gone=..."]}
    assert {"pytikv.backup:restore", "pytikv:KEEP", "pytikv:RawClient.config", f"{COMMAND} table ls"} <= set(
        additions({})
    )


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


def test_a_break_needs_its_name_in_the_changelog():
    broken = ["pytikv:Old", "pytikv:Old.run", "pytikv:RawClient.get", "pytikv:RawClient.put", f"{COMMAND} table plan"]
    assert unannounced(broken, "`Old`, `RawClient.get(key)` and `table plan` are gone, and put stays") == [broken[3]]


def record():
    released = json.loads(RELEASED.read_text())
    if missing := unannounced(broken_promises(released), UNRELEASED_CHANGES):
        sys.exit(f"nothing was recorded, because the changelog has no upgrade step for {missing}")
    today = {name: signature_of(name) for name in public_names()}
    # A name that has left the docs is still promised.
    kept = {name: old for name, old in released.items() if not broken_promises({name: old})}
    lines = (f'"{name}": {json.dumps(signature)}' for name, signature in sorted((kept | today).items()))
    RELEASED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    record()
