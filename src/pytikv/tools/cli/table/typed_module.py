"""`table types`: write or check the module that gives type checkers the fields and keys of tables."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import ModuleType
from typing import Annotated

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import FAILED, USAGE, Failure
from pytikv.tools.cli.options import JsonOption, command
from pytikv.tools.cli.project import ModulesOption, is_file, modules_of
from pytikv.tools.cli.table.modules import find_variables


@command("pytikv table types --tables shop.tables --out shop/typed.py")
def types(
    out: Annotated[Path, typer.Option(metavar="FILE", help="The module to write.")],
    tables: ModulesOption = None,
    check: Annotated[bool, typer.Option("--check", help="Write nothing, and exit with 1 if FILE is stale.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Write a module that tells type checkers the fields and keys of the tables.

    Import the tables from that module. Editors then complete their columns, and mypy and pyright report misspelt
    fields, wrong values and wrong keys. The command needs no store.
    """
    from pytikv._support.atomic_files import replace_atomically
    from pytikv.tools.table_types.module import is_same_code, module_text

    old = _present_text(out)
    homes = _homes(modules_of(tables))
    new = module_text(homes, _shared_package(homes.values(), out))
    _refuse_other_code(homes, new)
    if is_same_code(old, new):
        state, text = "current", f"{out} is up to date"
    elif check:
        state = "stale" if old else "missing"
        text = f"{out} is {state}: run this command without --check"
    else:
        with replace_atomically(out) as file:
            file.write(new.encode())
        state, text = "written", f"wrote {out} with {', '.join(homes)}"
    output.result({"file": str(out), "state": state, "tables": list(homes)}, text, as_json=as_json)
    if check and state != "current":
        raise typer.Exit(FAILED)


def _refuse_other_code(homes: Mapping[str, ModuleType], text: str) -> None:
    """Raise Failure unless the text is Python, in which the names of the tables and their modules are only names."""
    from pytikv.model.schema.definition.source import is_plain_name

    for variable, home in homes.items():
        if not all(map(is_plain_name, [variable, home.__name__.rpartition(".")[2]])):
            advice = "give the variable and its module names that an import statement can have"
            raise Failure(f"{variable!r} in {home.__name__!r} cannot be imported by name", advice=advice, code=USAGE)
    try:
        ast.parse(text)
    except (SyntaxError, ValueError) as error:
        raise Failure(
            f"no file was written, because a name in these tables cannot be written in Python source: {error}"
        ) from None


def _present_text(out: Path) -> str:
    """Return the text of the file, if it exists. Raises Failure unless the command may write it."""
    from pytikv.tools.table_types.module import MARK, is_attribute_name

    if out.suffix != ".py" or not is_attribute_name(out.stem):
        raise Failure(
            f"{out} is not a valid file name for a module", advice="pass one such as --out shop/typed.py", code=USAGE
        )
    if not out.parent.is_dir():
        raise Failure(f"the folder {out.parent} does not exist", code=USAGE)
    if not out.exists():
        return ""
    text = out.read_text(encoding="utf-8-sig", errors="replace")
    if text.strip() and MARK not in text:
        raise Failure(f"{out} was not written by this command", advice="choose another file for --out", code=USAGE)
    return text


def _homes(specs: Iterable[str]) -> dict[str, ModuleType]:
    """Return the variables that have tables, each with its module. Raises Failure."""
    homes: dict[str, ModuleType] = {}
    for spec in specs:
        source, variables = find_variables(spec)
        if is_file(spec):
            _refuse_unclear_name(source)
        for name, table in variables.items():
            home = homes.setdefault(name, source)
            if getattr(home, name) is not table:
                text = f"{home.__name__}.{name} and {source.__name__}.{name} are different tables"
                raise Failure(text, advice="write one file for each module, with --tables", code=USAGE)
    return homes


def _refuse_unclear_name(source: ModuleType) -> None:
    """Raise Failure if a file's folder may be a namespace package or a folder of scripts, whose imports differ."""
    file = Path(source.__file__ or "")
    packages = file.parents[: source.__name__.count(".")]
    if packages and not any((folder / "__init__.py").is_file() for folder in packages):
        raise Failure(
            f"{file.parent} has no __init__.py, so it is unclear how programs import {file.name}",
            advice=f"for a package, pass --tables {source.__name__}; for scripts, run this command in their folder",
            code=USAGE,
        )


def _shared_package(sources: Iterable[ModuleType], out: Path) -> str:
    """Return the package that has the file and one of the sources, or an empty text."""
    for source in sources:
        if source.__file__ and Path(source.__file__).resolve().parent == out.resolve().parent:
            return source.__package__ or ""
    return ""
