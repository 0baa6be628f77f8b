"""Print results to standard output, and everything else to standard error.

Terminals get tables and colours. Pipes get plain lines with tabs or, with `--json`, one object per line. Stored text
never controls the terminal: all output goes through `printable`, unless the user asks for `--raw`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from pytikv.files.escape import escape, printable
from pytikv.tools.cli.failures import WANTS_JSON

if TYPE_CHECKING:
    from rich.progress import Progress

    from pytikv import Timestamp


def line(text: str, *, raw: bool = False) -> None:
    sys.stdout.write((text if raw else printable(text)) + "\n")


def styled(text: str, style: str) -> None:
    """Print a line of the result, on a terminal with a style of rich such as `bold` or `green`."""
    if not sys.stdout.isatty():
        line(text)
        return
    from rich.text import Text

    from pytikv.tools.cli.console import SafeConsole

    SafeConsole().print(Text(text, style=style), soft_wrap=True)


def note(text: str) -> None:
    sys.stderr.write(printable(text) + "\n")


def warn(text: str) -> None:
    """Print a warning, as an object if the command has --json."""
    note(json.dumps({"warning": text}) if WANTS_JSON.get() else f"warning: {text}")


def write_raw(data: bytes) -> None:
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def print_json(record: Any) -> None:
    """Print JSON on one line."""
    line(json_text(record))


def result(record: Any, text: str, *, as_json: bool) -> None:
    """Print the result of a command: the record as JSON, or else the text."""
    line(json_text(record) if as_json else text)


def listing(records: Iterable[Any], columns: Sequence[str], rows: Sequence[Sequence[object]], *, as_json: bool) -> None:
    """Print each record as JSON, or else the rows as a table."""
    if not as_json:
        table(columns, rows)
        return
    for record in records:
        print_json(record)


def json_text(record: Any) -> str:
    """Return JSON on one line: dataclasses as objects, and bytes and characters that the terminal lacks escaped."""
    is_utf8 = (sys.stdout.encoding or "").lower().replace("-", "") == "utf8"
    text = json.dumps(record, default=_plain, ensure_ascii=not is_utf8)
    # JSON itself escapes only the controls below the space.
    return printable(text, "\\u{:04x}")


def _plain(item: Any) -> Any:
    if isinstance(item, bytes):
        return escape(item)
    return {field.name: getattr(item, field.name) for field in dataclasses.fields(item)}


def amount(number: int, what: str) -> str:
    """Return a number with its unit: `1 row`, `2,000 rows`."""
    return f"{number:,} {what}" if number == 1 else f"{number:,} {what}s"


def limit_of(given: int | None, default: int = 100) -> int:
    """Return how many results to print, 0 for all. A program that reads them must get all, unless a limit is given."""
    if given is not None:
        return given
    return default if sys.stdout.isatty() else 0


def notes(texts: Sequence[str], most: int, what: str) -> None:
    """Print remarks, on a terminal only the first `most`. `what` names them in the plural."""
    shown = texts[:most] if sys.stderr.isatty() else texts
    for text in shown:
        note(text)
    if len(shown) < len(texts):
        note(f"... and {len(texts) - len(shown)} more {what}")


def number(value: int) -> str:
    """Format a number for a cell: with separators on a terminal, and plain for other programs."""
    return f"{value:,}" if sys.stdout.isatty() else str(value)


def time_text(ts: Timestamp) -> str:
    """Format the time of a timestamp in UTC, with milliseconds."""
    return ts.datetime.isoformat(sep=" ", timespec="milliseconds").removesuffix("+00:00")


def table(
    columns: Sequence[str],
    rows: Sequence[Sequence[object]],
    *,
    title: str = "",
    right: int = 99,
    always: bool = False,
    records: bool = False,
) -> None:
    """Print a table on a terminal or if `always`, otherwise lines with tabs. `right`: first right-aligned column.

    With `records`, cells wrap only at spaces, so that values such as UUIDs can be copied. If the table is then too wide
    for the terminal, each row is printed with one field per line.
    """
    if not sys.stdout.isatty() and not always:
        for row in rows:
            line("\t".join(one_line(str(cell)) for cell in row))
        return
    from rich.table import Table
    from rich.text import Text

    from pytikv.tools.cli.console import SafeConsole

    console = SafeConsole()
    # The widths must be those of the escaped texts.
    rows = [[printable(str(cell)) for cell in row] for row in rows]
    widths = _widths([columns, *rows], console.width) if records else None
    if widths is None and records:
        _print_records(columns, rows)
        return
    grid = Table(title=title or None, title_justify="left", header_style="bold")
    for index, column in enumerate(columns):
        width = widths[index] if widths else None
        grid.add_column(column, justify="right" if index >= right else "left", overflow="fold", width=width)
    for row in rows:
        # `Text` keeps cells from being parsed as markup.
        grid.add_row(*(Text(str(cell)) for cell in row))
    console.print(grid)


def _widths(rows: Sequence[Sequence[object]], available: int) -> list[int] | None:
    """Return widths of the columns that split no word, or None if a table of them is wider than `available`."""
    from rich.cells import cell_len

    columns = [list(map(str, column)) for column in zip(*rows, strict=True)]
    least = [max((cell_len(word) for text in column for word in text.split()), default=1) for column in columns]
    wanted = [max(map(cell_len, column)) for column in columns]
    # Each column has a border and a space on both sides.
    spare = available - sum(least) - 3 * len(columns) - 1
    if spare < 0:
        return None
    widths = list(least)
    by_need = sorted(range(len(columns)), key=lambda at: wanted[at] - least[at])
    for done, at in enumerate(by_need):
        extra = min(max(wanted[at] - least[at], 0), spare // (len(columns) - done))
        widths[at] += extra
        spare -= extra
    return widths


def _print_records(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    width = max(map(len, columns))
    for at, row in enumerate(rows):
        if at:
            line("")
        for name, cell in zip(columns, row, strict=True):
            line(f"{name:{width}}  {one_line(str(cell))}".rstrip())


_BREAKS = re.compile(r"[\t\r\n\v\f\x1c-\x1e\x85\u2028\u2029]")


def one_line(text: str) -> str:
    """Escape tabs and line breaks, so that a row stays on one line."""
    return _BREAKS.sub(lambda match: repr(match[0])[1:-1], text)


@contextlib.contextmanager
def task(name: str, *, known: bool = False, total: float | None = None) -> Iterator[Callable[..., None]]:
    """Show the `progress` of one task. Yields rich's `Progress.update` for it, which also takes a `detail`."""
    with progress(known=known) as bar:
        yield functools.partial(bar.update, bar.add_task(name, total=total, detail=""))


def progress(*, known: bool, logs: bool = True) -> Progress:
    """Return a progress bar on standard error. `known`: whether the total is known.

    Without a terminal it is disabled, and writes a line every ten seconds. A command with lines of its own turns `logs`
    off.
    """
    from rich.progress import BarColumn, Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

    from pytikv.tools.cli.console import SafeConsole
    from pytikv.tools.cli.progress_lines import ProgressLines

    console = SafeConsole(stderr=True)
    if logs and not console.is_terminal:
        return ProgressLines(console, as_json=WANTS_JSON.get())
    parts: list[Any] = [SpinnerColumn(), TextColumn("{task.description}")]
    if known:
        parts += [BarColumn(), TextColumn("{task.percentage:>3.0f}%")]
    parts += [TextColumn("{task.fields[detail]}"), TimeElapsedColumn()]
    return Progress(*parts, console=console, transient=True, disable=not console.is_terminal)


# --- chart ------------------------------------------------------------------------------------------------------------


def bars(rows: Sequence[tuple[str, float, str]], *, width: int = 40) -> list[str]:
    """Return one line for each (label, size, text after the bar). The largest bar has `width` characters."""
    # The import is local, because it loads all messages of TiKV, which few commands need.
    from pytikv.observe.flame import bar

    if not rows:
        return []
    label_width = max(len(label) for label, _, _ in rows)
    largest = max(size for _, size, _ in rows) or 1
    return [
        f"{label:>{label_width}} {bar(size / largest, width) or '▏' * (size > 0):<{width}} {text}"
        for label, size, text in rows
    ]
