"""`shell`: Python with open clients and the tables of a store, on a terminal or for a script on standard input."""

from __future__ import annotations

import ast
import builtins
import contextlib
import dataclasses
import datetime
import enum
import importlib.util
import keyword
import linecache
import math
import sys
import traceback
import types
from collections.abc import Iterator, Mapping, Sequence, Set
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

import pytikv
from pytikv.errors import ConfigError
from pytikv.files.escape import escape
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import fail, judge
from pytikv.tools.cli.options import DEFAULT_URL, UrlOption, command
from pytikv.tools.cli.session import raw_client, transaction_client
from pytikv.tools.cli.table.cells import texts_of
from pytikv.tools.cli.table.modules import TablesOption, find_tables, reflected_tables

if TYPE_CHECKING:
    from pytikv import RawClient, TransactionClient
    from pytikv.model import Table

_SCRIPT: Final = "<standard input>"


@command(
    "pytikv shell",
    "pytikv shell --tables shop.tables",
    "echo 'user.select(user.c.age >= 18).iter(db)' | pytikv shell --json",
)
def shell(
    plain: Annotated[
        bool, typer.Option("--plain", description="Use Python's own prompt, even if IPython is installed.")
    ] = False,
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: Annotated[
        bool, typer.Option("--json", description="Print the value or the error of a script as JSON.")
    ] = False,
) -> None:
    """Start Python with the clients `db` and `kv`, and with each table under its name.

    Without --tables, the tables are built from their stored schemas: they are read-only, and their rows are dicts. The
    prompt is that of IPython if it is installed.

    If standard input is not a terminal, it runs as a script. If the script ends with an expression, its value is
    printed, and an iterator prints one item per line.
    """
    declared = find_tables(tables) if tables else None
    with contextlib.ExitStack() as stack:
        kv = stack.enter_context(raw_client(url))
        try:
            db = stack.enter_context(transaction_client(url))
        except ConfigError as error:
            # Stores with API v1ttl, for one, have only raw keys.
            output.note(f"there is no `db`: {error}")
            db = None
        found = declared or ({} if db is None else reflected_tables(db))
        main = stack.enter_context(_main_module(names_of(db, kv, found)))
        if sys.stdin.isatty():
            output.note(banner(db, kv, found))
            _interact(main, plain=plain)
        else:
            _run_script(sys.stdin.buffer.read(), main, as_json=as_json)


@contextlib.contextmanager
def _main_module(names: dict[str, Any]) -> Iterator[types.ModuleType]:
    """Yield a new `__main__`. Dataclasses, tables and pickle look for the module of a class that the user defines."""
    before, main = sys.modules["__main__"], types.ModuleType("__main__")
    vars(main).update(names)
    sys.modules["__main__"] = main
    try:
        yield main
    finally:
        sys.modules["__main__"] = before


def _interact(main: types.ModuleType, *, plain: bool) -> None:
    if not plain and importlib.util.find_spec("IPython") is not None:
        start = importlib.import_module("IPython").start_ipython
        start(argv=["--no-banner", "--no-confirm-exit"], user_ns=dict(vars(main)))
        return
    import code

    with contextlib.suppress(ImportError):
        import rlcompleter

        # Windows has this module only through packages such as pyreadline3.
        readline = importlib.import_module("readline")
        readline.set_completer(rlcompleter.Completer(vars(main)).complete)
        readline.parse_and_bind("bind ^I rl_complete" if "libedit" in (readline.__doc__ or "") else "tab: complete")
    code.interact(banner="", local=vars(main), exitmsg="")


def _run_script(source: bytes, main: types.ModuleType, *, as_json: bool) -> None:
    """Run a script and print the value of its last expression. An exception ends the command with its exit code."""
    tables = list(main.tables.values())
    lines = source.decode("utf-8", "replace").splitlines(keepends=True)
    # With this entry, a traceback shows the lines of the script.
    linecache.cache[_SCRIPT] = (len(source), None, lines, _SCRIPT)
    try:
        value = _evaluate(source, vars(main))
        for item in value if isinstance(value, Iterator) else [] if value is None else [value]:
            output.line(output.json_text(json_value(item, tables)) if as_json else repr(item))
    except BrokenPipeError:
        raise
    except Exception as error:
        if as_json:
            raise typer.Exit(fail(error, as_json=True)) from None
        traceback.print_exception(type(error), error, _of_the_script(error.__traceback__))
        code, _ = judge(error)
        raise typer.Exit(code) from None


def _evaluate(source: bytes, names: dict[str, Any]) -> object:
    """Run a script, and return the value of its last statement if that is an expression."""
    tree = ast.parse(source, _SCRIPT)
    last = tree.body.pop() if tree.body and isinstance(tree.body[-1], ast.Expr) else None
    exec(compile(tree, _SCRIPT, "exec", dont_inherit=True), names)
    if not isinstance(last, ast.Expr):
        return None
    return eval(compile(ast.Expression(last.value), _SCRIPT, "eval", dont_inherit=True), names)


def _of_the_script(frames: types.TracebackType | None) -> types.TracebackType | None:
    """Return a traceback without the frames of this command."""
    while frames is not None and frames.tb_frame.f_code.co_filename in (__file__, ast.__file__):
        frames = frames.tb_next
    return frames


# --- shell names ------------------------------------------------------------------------------------------------------
# The names that `pytikv shell` binds, its greeting, and the JSON of a script's value.

_OWN_NAMES: Final = frozenset({"db", "kv", "tables", "pytikv", "Table", "Desc"})
_PROMPT_NAMES: Final = frozenset({"In", "Out", "get_ipython", "exit", "quit"})
_TAKEN_NAMES: Final = (_OWN_NAMES | _PROMPT_NAMES | set(vars(builtins))) - {"copyright", "credits", "license"}
_TABLES_SHOWN: Final = 20


def names_of(db: TransactionClient | None, kv: RawClient, tables: Mapping[str, Table[Any]]) -> dict[str, Any]:
    """Return the global names of the shell. A table hides a class of the same name, but no other name."""
    from pytikv.model import Desc, Table

    classes = {table.cls.__name__: table.cls for table in tables.values() if not table.rows.records.is_reflected}
    named = {name: table for name, table in tables.items() if _is_free(name)}
    own = {"kv": kv, "tables": dict(tables), "pytikv": pytikv, "Table": Table, "Desc": Desc}
    return classes | named | own | ({} if db is None else {"db": db})


def _is_free(name: str) -> bool:
    return name.isidentifier() and not keyword.iskeyword(name) and name not in _TAKEN_NAMES


def _expression(name: str) -> str:
    return name if _is_free(name) else f"tables[{name!r}]"


def banner(db: TransactionClient | None, kv: RawClient, tables: Mapping[str, Table[Any]]) -> str:
    """Return the greeting: the URL without its options, the names, and three lines that only read."""
    names = [_expression(name) for name in tables]
    shown = ", ".join(names[:_TABLES_SHOWN]) + (", ... (see `tables`)" if len(names) > _TABLES_SHOWN else "")
    raw = ["list(kv.scan(limit=5))", 'kv.get(b"greeting")', "help(kv)"]
    if db is None:
        lines = raw
    elif names:
        lines = [f"{names[0]}.select().limit(5).all(db)", f"{names[0]}.select().count(db)", raw[0]]
    else:
        lines = ["list(db.snapshot().scan(limit=5))", *raw[:2]]
    keyspace = kv.config.keyspace
    place = kv.url if keyspace is None or kv.url.endswith(f"/{keyspace}") else f"{kv.url}, keyspace {keyspace}"
    clients = "kv: raw keys" if db is None else "db: transactions, kv: raw keys"
    return "\n".join([place, f"{clients}, tables: {shown or 'none'}", "Try:", *(f"  {line}" for line in lines)])


def json_value(value: Any, tables: Sequence[Table[Any]]) -> Any:
    """Return a value as JSON can hold it: a record as `table get --json` prints it, and bytes escaped."""
    if isinstance(value, enum.Enum):
        return json_value(value.value, tables)
    if value is None or isinstance(value, int | str) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if isinstance(value, bytes):
        return escape(value)
    if isinstance(value, Mapping):
        return {str(json_value(key, tables)): json_value(item, tables) for key, item in value.items()}
    if isinstance(value, list | tuple | Set):
        return [json_value(item, tables) for item in value]
    if table := next((table for table in tables if type(value) is table.cls), None):
        return texts_of(table).to_builtins(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        shown = [field.name for field in dataclasses.fields(value) if field.repr]
        return {name: json_value(getattr(value, name), tables) for name in shown}
    return value.isoformat() if isinstance(value, datetime.date | datetime.time) else str(value)
