"""Lists the public modules of pytikv and their names."""

import importlib
import inspect
import pkgutil
import re

from tests.support.command_tree import COMMANDS
from tests.support.paths import ROOT

MODULES = """pytikv pytikv.backup pytikv.backup.errors pytikv.cluster pytikv.errors pytikv.k8s pytikv.logging
    pytikv.metrics pytikv.model pytikv.model.bulk pytikv.model.export pytikv.model.patterns pytikv.model.regions
    pytikv.model.migrations pytikv.testing pytikv.tracing pytikv.types"""
COMMAND = "$ pytikv"


def names_in(module):
    """Return the public names of a module."""
    module = importlib.import_module(module)
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", None) == module.__name__]
    return [f"{module.__name__}:{name}" for name in getattr(module, "__all__", own) if name[0] != "_"]


def documented_names():
    """Yield the names that the docs describe or import."""
    for page in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]:
        text = page.read_text()
        for module, name in re.findall(r"^::: (pytikv[a-z0-9_.]*)\.(\w+)$", text, re.MULTILINE):
            if f"{module}.{name}" not in MODULES.split():
                yield f"{module}:{name}"
        for module, names in re.findall(r"^ *from (pytikv[\w.]*) import ([\w, ]+)$", text, re.MULTILINE):
            yield from (f"{module}:{name.split()[0]}" for name in names.split(","))


def public_names():
    """Yield the public names and the members of public classes, as `pkgutil.resolve_name` takes them."""
    for name in {*(name for module in MODULES.split() for name in names_in(module)), *documented_names()}:
        yield name
        # Migration files only construct their steps. The members are for the runner.
        if name.startswith("pytikv.model.migrations:"):
            continue
        value = pkgutil.resolve_name(name)
        ours = [base for base in getattr(value, "__mro__", ()) if base.__module__.startswith("pytikv")]
        yield from {f"{name}.{member}" for base in ours for member in vars(base) if member[0] != "_"}
    yield from (f"{COMMAND} {name}".strip() for name in COMMANDS)


def is_ours(value):
    return (inspect.isfunction(value) or inspect.ismethod(value)) and value.__module__.startswith("pytikv")
