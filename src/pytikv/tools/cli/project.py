"""The settings under `[tool.pytikv]` in the nearest `pyproject.toml`."""

import functools
import os
import re
import sys
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.short_runs import collect_at_exit

_KEYS: Final = ("folder", "tables")

FolderOption = Annotated[
    str | None,
    typer.Option(
        "--folder", metavar="FOLDER", description="The folder of migrations. Default: `folder` in pyproject.toml."
    ),
]
ModulesOption = Annotated[
    list[str] | None,
    typer.Option(
        "--tables",
        metavar="MODULE",
        envvar="PYTIKV_TABLES",
        description="Module with the tables, such as shop.tables. Repeatable. Default: `tables` in pyproject.toml.",
    ),
]


class Setting(NamedTuple):
    """A value under `[tool.pytikv]`, and the directory of its file."""

    value: str
    root: Path


def setting(name: str) -> Setting | None:
    """Return a setting of the project in or above the working directory. Raises Failure."""
    from pytikv.settings.document_files import read_text
    from pytikv.settings.documents import LimitExceeded, parse_toml

    files = (root / "pyproject.toml" for root in (Path.cwd(), *Path.cwd().parents))
    path = next(filter(Path.is_file, files), None)
    if path is None:
        return None
    try:
        settings = parse_toml(read_text(path)).get("tool", {}).get("pytikv", {})
        value = settings.get(name)
    except LimitExceeded as error:
        raise Failure(f"{path} {error}", code=USAGE) from None
    except (ValueError, AttributeError) as error:
        raise Failure(f"{path} cannot be read: {error}", code=USAGE) from None
    for key in sorted(settings.keys() - _KEYS):
        _warn_once(path, key)
    if value is None:
        return None
    if name == "tables" and isinstance(value, list):
        value = ",".join(map(str, value))
    if not isinstance(value, str) or not value:
        raise Failure(f"{name} under [tool.pytikv] in {path} must be a string, not {value!r}", code=USAGE)
    return Setting(value, path.parent)


@functools.cache
def _warn_once(path: Path, key: str) -> None:
    output.warn(f"{key!r} under [tool.pytikv] in {path} has no effect: the settings are {' and '.join(_KEYS)}")


def folder_of(given: str | None) -> Path:
    """Return the folder of --folder or of the project, whose modules its files may import. Raises Failure."""
    found = setting("folder") if given is None else Setting(given, Path.cwd())
    if found is None or not found.value:
        advice = 'add --folder, or set folder = "shop/migrations" under [tool.pytikv] in pyproject.toml'
        raise Failure("no folder of migrations was specified", advice=advice, code=USAGE)
    collect_at_exit()
    _import_from(found.root)
    return found.root / found.value


def modules_of(given: list[str] | None) -> list[str]:
    """Return the modules that --tables or pyproject.toml names, ready to import. Raises Failure."""
    if given:
        return given
    found = setting("tables")
    if found is None:
        advice = 'add --tables, or set tables = "shop.tables" under [tool.pytikv] in pyproject.toml'
        raise Failure("no tables were specified", advice=advice, code=USAGE)
    _import_from(found.root)
    specs = [spec.strip() for spec in found.value.split(",")]
    return [os.path.relpath(found.root / spec) if is_file(spec) and not os.path.isabs(spec) else spec for spec in specs]


def split_spec(spec: str) -> tuple[str, str]:
    """Split a value of --tables into its module and its attribute, which may be empty. A drive letter stays."""
    module, *attribute = re.split(r":(?![\\/])", spec, maxsplit=1)
    return module, "".join(attribute)


def is_file(spec: str) -> bool:
    """Return True if a value of --tables names its module by a path."""
    return split_spec(spec)[0].endswith(".py")


def _import_from(root: Path) -> None:
    if str(root) not in sys.path:
        sys.path.insert(0, str(root))
