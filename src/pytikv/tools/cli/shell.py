"""`shell`: Python with open clients and the tables of a store, on a terminal or for a script on standard input."""

from __future__ import annotations

import ast
import contextlib
import importlib.util
import linecache
import sys
import traceback
import types
from collections.abc import Iterator
from typing import Annotated, Any, Final

import typer

from pytikv.errors import ConfigError
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import fail, judge
from pytikv.tools.cli.options import DEFAULT_URL, UrlOption, command
from pytikv.tools.cli.session import raw_client, transaction_client
from pytikv.tools.cli.shell_names import banner, json_value, names_of
from pytikv.tools.cli.table.modules import TablesOption, find_tables, reflected_tables

_SCRIPT: Final = "<standard input>"


@command(
    "pytikv shell",
    "pytikv shell --tables shop.tables",
    "echo 'user.select(user.c.age >= 18).iter(db)' | pytikv shell --json",
)
def shell(
    plain: Annotated[bool, typer.Option("--plain", help="Use Python's own prompt, although IPython is there.")] = False,
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: Annotated[bool, typer.Option("--json", help="Print the value or the error of a script as JSON.")] = False,
) -> None:
    """Start Python with the clients `db` and `kv`, and with each table under its name.

    Without --tables, the tables are those that the store describes: they are read-only, and their rows are dicts. The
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
        import readline
        import rlcompleter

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
