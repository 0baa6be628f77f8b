"""Lists the public modules of pytikv, and the names that the user docs teach."""

import importlib
import inspect
import pkgutil
import re

from tests.support.command_tree import COMMANDS
from tests.support.paths import ROOT

MODULES = """pytikv pytikv.backup pytikv.backup.errors pytikv.cluster pytikv.errors pytikv.k8s pytikv.logging
    pytikv.keys pytikv.metrics pytikv.model pytikv.model.bulk pytikv.model.export pytikv.model.patterns
    pytikv.model.regions pytikv.model.migrations pytikv.testing pytikv.tracing pytikv.types"""
COMMAND = "$ pytikv"


def names_in(module):
    """Return the public names of a module."""
    module = importlib.import_module(module)
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", None) == module.__name__]
    return [f"{module.__name__}:{name}" for name in getattr(module, "__all__", own) if name[0] != "_"]


def user_docs():
    """Return the text of the README, the manual, the guides and the reference."""
    pages = [page for page in sorted((ROOT / "docs").rglob("*.md")) if page.parent.name not in ("design", "decisions")]
    return "\n".join(page.read_text() for page in [ROOT / "README.md", *pages])


def documented_names():
    """Yield the names that the user docs describe, import or mention."""
    text = user_docs()
    described = re.findall(r"^::: ([\w.]+)$", text, re.MULTILINE)
    for path in described:
        module, _, name = path.rpartition(".")
        if path in MODULES.split():
            yield from names_in(path)
        elif module.islower():
            yield f"{module}:{name}"
    for module, names in re.findall(r"^ *from (pytikv[\w.]*) import ([\w, ]+)$", text, re.MULTILINE):
        yield from (f"{module}:{name.split()[0]}" for name in names.split(","))
    words = set(re.findall(r"\w+", text))
    for module in MODULES.split():
        # The docs describe an asyncio class through its blocking version.
        yield from (name for name in names_in(module) if name.partition(":")[2].removeprefix("Async") in words)


def public_names():
    """Yield the documented names, the members of their classes and the commands, as `signature_of` takes them."""
    for name in set(documented_names()):
        yield name
        # Migration files only construct their steps. The members are for the runner.
        if name.startswith("pytikv.model.migrations:"):
            continue
        value = pkgutil.resolve_name(name)
        ours = [base for base in getattr(value, "__mro__", ()) if base.__module__.startswith("pytikv")]
        members = {member for base in ours for member in vars(base) if member[0] != "_"}
        yield from (f"{name}.{member}" for member in members.intersection(dir(value)))
    yield from (f"{COMMAND} {name}".strip() for name in COMMANDS)


def is_ours(value):
    return (inspect.isfunction(value) or inspect.ismethod(value)) and value.__module__.startswith("pytikv")
