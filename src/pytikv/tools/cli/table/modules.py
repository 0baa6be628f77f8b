"""Find the tables for `pytikv table` in a Python module, or for reading in the store.

The module is given as `shop.tables` or `tables.py`, optionally with an attribute: `shop.tables:users`. Without an
attribute, all tables of the module are used. The attribute can also be a list or dict of tables. The working directory
is searched first, as with `python -m`. A file is imported under the name that a program would use for it.
"""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
import importlib
import importlib.util
import sys
import types
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.files.escape import escape, unescape
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption
from pytikv.tools.cli.project import modules_of, setting, split_spec
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.short_runs import collect_at_exit

if TYPE_CHECKING:
    from pytikv import TransactionClient
    from pytikv.model import ReflectedTable, Table


TablesOption = Annotated[
    str | None,
    typer.Option(
        "--tables",
        envvar="PYTIKV_TABLES",
        description="Module with the tables: shop.tables, shop.tables:users or tables.py.",
    ),
]
NameArgument = Annotated[str, typer.Argument(metavar="TABLE", description="Name of the table.")]

_ADVICE = "set --tables or PYTIKV_TABLES to a module: shop.tables, shop.tables:users or tables.py"


@dataclasses.dataclass(frozen=True)
class TableFlags:
    """The options of all commands of `table`."""

    tables: TablesOption = None
    url: UrlOption = DEFAULT_URL
    as_json: JsonOption = False

    def connect(self) -> TransactionClient:
        """Connect to a store that exists."""
        return transaction_client(self.url, reads=True)


@dataclasses.dataclass(frozen=True)
class ReadFlags(TableFlags):
    """The options of the commands that also work without a module."""

    prefix: Annotated[
        str | None,
        typer.Option(
            metavar="BYTES", description="Without --tables: the prefix of the table's keys. Default: searched for."
        ),
    ] = None

    def table(self, name: str) -> Table[Any]:
        """Return a table like `readable_table`."""
        with self.reading(name) as (table, _):
            return table

    @contextlib.contextmanager
    def reading(self, name: str) -> Iterator[tuple[Table[Any], Callable[[], TransactionClient]]]:
        """Yield the table, and a function that returns a client. The search for the table shares that client."""
        with contextlib.ExitStack() as stack:
            client = functools.cache(lambda: stack.enter_context(self.connect()))
            yield _readable(self.tables, name, client, self.prefix), client


def find_tables(spec: str | None) -> dict[str, Table[Any]]:
    """Return the tables of a module, or else of the project, like `by_name`. Raises Failure."""
    return select_tables(spec, None, for_writing=False)


def declarations(spec: str | None) -> list[Table[Any]]:
    """Return all tables of a module, or else of the project, also several of one name. Raises Failure."""
    if not spec and setting("tables"):
        return project_tables()
    return module_and_tables(spec)[1]


def overridden(tables: list[Table[Any]]) -> list[Table[Any]]:
    """Return the declarations that are followed by another one of the same table."""
    last = {table.schema.place: table for table in tables}
    return [table for table in tables if table is not last[table.schema.place]]


def project_tables() -> list[Table[Any]]:
    """Return the tables of the modules that `pyproject.toml` names. Raises Failure."""
    return [table for spec in modules_of(None) for table in module_and_tables(spec)[1]]


def find_variables(spec: str | None) -> tuple[ModuleType, dict[str, Table[Any]]]:
    """Return a module, and its tables by the names of their variables. Raises Failure."""
    module, tables = module_and_tables(spec)
    if not all(part.isidentifier() for part in module.__name__.split(".")):
        raise Failure(f"{spec} is not an importable module name", advice="rename the file", code=USAGE)
    variables = {name: table for name, value in vars(module).items() for table in tables if value is table}
    for table in tables:
        if table not in variables.values():
            advice = "assign it to a name at the top level of the module"
            raise Failure(f"{module.__name__} has no variable for table {table.name!r}", advice=advice, code=USAGE)
    return module, variables


def module_and_tables(spec: str | None) -> tuple[ModuleType, list[Table[Any]]]:
    """Return a module and all its tables, also several of one name. Raises Failure."""
    if not spec:
        raise Failure("no tables were specified", advice=_ADVICE, code=USAGE)
    name, attribute = split_spec(spec)
    module = _import(name, attribute)
    found: Any = vars(module)
    if attribute:
        if not hasattr(module, attribute):
            raise Failure(f"module {name} has no {attribute!r}", code=USAGE)
        found = getattr(module, attribute)
    tables = _tables(found)
    if not tables:
        # A generated module may be stale, and `schema make` would then miss a table.
        advice = "declare tables at the top level of the module; one that `table types` wrote only refers to them"
        raise Failure(f"{spec} declares no table", advice=advice, code=USAGE)
    return module, tables


def find_table(spec: str | None, name: str) -> Table[Any]:
    """Return one table of a module for a command that writes. Raises Failure."""
    return select_tables(spec, name, for_writing=True)[name]


def select_tables(spec: str | None, name: str | None, *, for_writing: bool) -> dict[str, Table[Any]]:
    """Return the table `name` of a module, or else all its tables, like `by_name`. Raises Failure."""
    declared = declarations(spec)
    chosen = by_name(declared)
    if name is not None:
        chosen = {name: choose_table(chosen, spec, name)}
    # The services of a project may also read different fields.
    if for_writing or not spec:
        refuse_ambiguous(spec, declared, chosen)
    return chosen


def refuse_ambiguous(spec: str | None, declared: list[Table[Any]], tables: Mapping[str, Table[Any]]) -> None:
    """Raise Failure if `declared` has several declarations of one of `tables`.

    The first write stores the schema of its class, so the wrong class could lock the application out.
    """
    ambiguous = {table.schema.place for table in overridden(declared)}
    for label, table in tables.items():
        if table.schema.place in ambiguous:
            problem = f"{spec or 'the project'} declares table {label!r} several times"
            advice = "choose one with --tables MODULE:VARIABLE; the variable may be a table or a list of tables"
            raise Failure(problem, advice=advice, code=USAGE)


def choose_table(tables: Mapping[str, Table[Any]], spec: str | None, name: str) -> Table[Any]:
    """Return one of the tables that the module `spec` declares. Raises Failure."""
    source = spec or "the project"
    named = [table for table in tables.values() if table.name == name]
    if not named:
        raise Failure(f"{source} has no table {name!r}; it has {', '.join(tables)}", code=USAGE)
    if len(named) > 1:
        advice = f"choose one with --tables {split_spec(spec or 'MODULE')[0]}:ATTRIBUTE"
        raise Failure(f"{source} has {len(named)} tables {name!r} with different prefixes", advice=advice, code=USAGE)
    return named[0]


def reflected_tables(db: TransactionClient) -> dict[str, Table[Any]]:
    """Return the tables that the store describes, like `by_name`. Standard error says what is left out."""
    from pytikv.model import SchemaError, Table
    from pytikv.model.storage.dispatch import in_client
    from pytikv.model.upkeep.discovery import stored_tables

    stored, is_complete = in_client(db, stored_tables)
    if not is_complete:
        output.note(
            "the search for tables ended early, because the database has too many keys outside tables: use --tables, "
            "or Table.reflect(db, NAME)"
        )
    found: list[Table[Any]] = []
    for one in stored:
        try:
            found.append(Table.reflect(db, one.name, prefix=one.prefix))
        except SchemaError as error:
            output.note(f"table {escape(one.prefix) + one.name!r} is left out: {error}")
    return by_name(found)


def by_name(tables: Iterable[Table[Any]]) -> dict[str, Table[Any]]:
    """Return tables by name, or by prefix and name if they share the name. If they share both, the last counts."""
    places = {(table.schema.prefix, table.name): table for table in tables}
    counts = collections.Counter(name for _, name in places)
    return {name if counts[name] == 1 else escape(prefix) + name: table for (prefix, name), table in places.items()}


def readable_table(spec: str | None, name: str, url: str, prefix: str | None) -> Table[Any]:
    """Return a table of a module, or without one the table as the store describes it. Raises Failure, SchemaError."""
    return ReadFlags(tables=spec, url=url, prefix=prefix).table(name)


def _readable(spec: str | None, name: str, client: Callable[[], TransactionClient], prefix: str | None) -> Table[Any]:
    if spec and prefix is not None:
        raise Failure(
            "a prefix cannot be combined with --tables or PYTIKV_TABLES: the table's declaration sets the prefix",
            code=USAGE,
        )
    if spec:
        return select_tables(spec, name, for_writing=False)[name]
    from pytikv.model import Table

    db = client()
    table = _searched(db, name) if prefix is None else Table.reflect(db, name, prefix=unescape(prefix))
    if table.missing:
        output.note(table.missing)
    # Commands print messages as protobuf's JSON, as they do with the class, so they need no dicts.
    table.rows.records.as_result = None
    return table


def _searched(db: TransactionClient, name: str) -> ReflectedTable:
    """Return the table of this name that has no prefix, or else the only one that has any."""
    from pytikv.model import SchemaError, Table
    from pytikv.model.storage.dispatch import in_client
    from pytikv.model.upkeep.discovery import stored_tables

    try:
        return Table.reflect(db, name)
    except SchemaError:
        found, _ = in_client(db, stored_tables)
        prefixes = sorted({one.prefix for one in found if one.name == name})
        if not prefixes or b"" in prefixes:
            raise
    if len(prefixes) > 1:
        known = ", ".join(map(escape, prefixes))
        raise Failure(
            f"the store has tables {name!r} with the prefixes {known}",
            advice="choose one with --prefix, or as the PREFIX of watch",
            code=USAGE,
        )
    return Table.reflect(db, name, prefix=prefixes[0])


def _tables(found: Any) -> list[Table[Any]]:
    from pytikv.model import Table

    if isinstance(found, Table):
        return [found]
    if isinstance(found, Mapping):
        found = found.values()
    if isinstance(found, Iterable) and not isinstance(found, (str, bytes)):
        return [table for table in found if isinstance(table, Table)]
    return []


def _import(name: str, attribute: str) -> Any:
    collect_at_exit()
    directory = str(Path.cwd())
    if directory not in sys.path:
        sys.path.insert(0, directory)
    try:
        module = _import_file(Path(name)) if name.endswith(".py") else importlib.import_module(name)
        if attribute:
            getattr(module, attribute, None)  # a lazy import fails only now
        else:
            _resolve_lazy_imports(module)
    except ModuleNotFoundError as error:
        advice = _ADVICE if error.name is not None and name.startswith(error.name) else ""
        raise Failure(f"module {name} cannot be imported: {error}", advice=advice, code=USAGE) from None
    except FileNotFoundError:
        raise Failure(f"the file {name} does not exist", advice=_ADVICE, code=USAGE) from None
    except Failure:
        raise
    except Exception as error:
        raise Failure(f"module {name} cannot be imported: {type(error).__name__}: {error}", code=USAGE) from error
    return module


def _resolve_lazy_imports(module: ModuleType) -> None:
    """Import the lazy names that may be tables. Raises Failure, so that no command acts on an incomplete list."""
    lazy_import = getattr(types, "LazyImportType", None)
    for variable, value in list(vars(module).items()):
        # Only the repr has the imported name, as in <lazy_import 'sales.orders'>. One without a dot is a module.
        if type(value) is not lazy_import or "." not in repr(value):
            continue
        try:
            getattr(module, variable)
        except ImportError as error:
            advice = "if it is no table, put the tables into a list and pass --tables MODULE:VARIABLE"
            problem = f"{module.__name__}.{variable} cannot be imported: {error}"
            raise Failure(problem, advice=advice, code=USAGE) from None


def _module_name(path: Path) -> str | None:
    """Return the name by which an import finds a file in a package, or None."""
    path = path.resolve(strict=True)
    searched = [Path(entry).resolve() for entry in sys.path]
    top = path
    while top.parent not in searched and top.parent.name and (top.parent / "__init__.py").is_file():
        top = top.parent
    # A package need not have an `__init__.py`. But `src` is none if the package in it is installed.
    if top == path or not top.name.isidentifier() or importlib.util.find_spec(top.name) is None:
        top = next((one for one in (top, *top.parents) if one.parent in searched), top)
    parts = path.relative_to(top.parent).with_suffix("").parts
    if top == path or not all(part.isidentifier() for part in parts):
        return None
    spec = importlib.util.find_spec(top.name)
    if not any(Path(one).resolve() == top for one in (spec and spec.submodule_search_locations) or ()):
        return None
    return ".".join(parts).removesuffix(".__init__")


def _import_file(path: Path) -> Any:
    if (name := _module_name(path)) is not None:
        return importlib.import_module(name)
    spec = importlib.util.spec_from_file_location(path.stem, path)
    if spec is None or spec.loader is None:
        raise FileNotFoundError(path)
    module = importlib.util.module_from_spec(spec)
    # Dataclasses need to find their module.
    sys.modules[spec.name] = module
    try:
        spec.loader.exec_module(module)
    except BaseException:
        del sys.modules[spec.name]
        raise
    return module
