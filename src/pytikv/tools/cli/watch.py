"""`watch`: print the changes of keys or of a table as they are committed."""

from __future__ import annotations

import enum
import json
import signal
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from pytikv._support.signals import handling
from pytikv.files.escape import unescape
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import command
from pytikv.tools.cli.pairs import PairFlags
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.table.cells import row_of, texts_of
from pytikv.tools.cli.table.modules import TablesOption, readable_table

if TYPE_CHECKING:
    from pytikv import Change, Watch
    from pytikv.model import RecordChange
    from pytikv.model.formats.conversion.record_converter import RecordConverter
    from pytikv.model.watch.changes import WatchOptions

_POSITION_EVERY_S: Final = 1.0
"""The position also moves while nothing changes, so that garbage collection does not pass it."""


@command("pytikv watch user_", "pytikv watch user_ --from 452010343211008001 --json", "pytikv watch --table order")
def watch(
    prefix: Annotated[
        str,
        typer.Argument(
            description="The beginning of the keys, or the prefix of a table. Default: all keys.", show_default=False
        ),
    ] = "",
    start_ts: Annotated[
        int | None,
        typer.Option("--from", metavar="TIMESTAMP", description="Begin after this timestamp. Default: now."),
    ] = None,
    table: Annotated[
        str | None, typer.Option(metavar="NAME", description="Print the rows of this table instead.")
    ] = None,
    tables: TablesOption = None,
    unordered: Annotated[
        bool,
        typer.Option(
            "--unordered", description="Print each change at once. Only the changes of one key stay in order."
        ),
    ] = False,
    limit: Annotated[int | None, typer.Option(ge=1, description="Exit after this many changes.")] = None,
    buffer_bytes: Annotated[
        int,
        typer.Option(
            ge=4096,
            description="Memory for buffered changes. In an ordered watch, a transaction may be 8 times as large.",
        ),
    ] = 64 << 20,
    api_v1: Annotated[
        bool,
        typer.Option("--api-v1", description="Allow API v1, where a raw put into a watched region can crash TiKV."),
    ] = False,
    any_version: Annotated[
        bool, typer.Option("--any-version", description="Allow the versions of TiKV that a watch can crash.")
    ] = False,
    flags: PairFlags = PairFlags(),
) -> None:
    """Print the changes that transactions commit, until Ctrl-C or SIGTERM.

    Each line has the commit timestamp, put or delete, the key and the new value. --json adds the old value. On exit,
    the command prints to standard error the timestamp to pass as --from, so that no change is missed. A watch from
    there repeats the changes of a partly printed transaction, and with --unordered those of the last seconds.
    """
    if table is not None and ((prefix and tables) or flags.raw or flags.encoding != "escaped"):
        raise Failure("--table cannot be combined with a prefix, --raw or --encoding", code=USAGE)
    options: WatchOptions = {
        "start_ts": start_ts,
        "ordered": not unordered,
        "buffer_bytes": buffer_bytes,
        "api_v1": api_v1,
        "any_version": any_version,
    }
    found = None if table is None else readable_table(tables, table, flags.url, prefix or None)
    start = unescape(prefix)
    with transaction_client(flags.url, reads=True) as db:
        if found is None:
            _follow(db.watch(start or None, **options), partial(_print_pair, flags), limit, as_json=flags.as_json)
        else:
            show = partial(_print_row, texts_of(found), found.schema.key_fields, flags.as_json)
            _follow(found.watch(db, **options), show, limit, as_json=flags.as_json)


def _follow(changes: Watch[Any], show: Callable[[Any], None], limit: int | None, *, as_json: bool) -> None:
    """Print changes, and then the position after the printed ones, whatever ends the watch."""
    position, count = int(changes.start_ts), 0
    # SIGTERM becomes SystemExit, so that `timeout` and service managers get the position too.
    with changes, handling(lambda number, _: sys.exit(128 + number), signal.SIGTERM):
        try:
            output.note(json.dumps({"start_ts": position}) if as_json else f"watching from {position}")
            while count != limit:
                if (change := changes.poll(_POSITION_EVERY_S)) is not None:
                    show(change)
                    sys.stdout.flush()
                    count += 1
                position = int(changes.resume_ts)
        finally:
            output.note(json.dumps({"resume_ts": position}) if as_json else f"continue with --from {position}")


def _print_pair(flags: PairFlags, change: Change) -> None:
    if flags.as_json:
        old = None if change.old is None else flags.text(change.old)
        _print_json(change, flags.record(change.key, change.value) | {"old": old})
    else:
        value = None if change.value is None else flags.value(change.value)
        _print_line(change, flags.text(change.key), value, raw=flags.raw)


def _print_row(
    texts: RecordConverter[Any], key_fields: Sequence[str], as_json: bool, change: RecordChange[Any]
) -> None:
    parts = change.key if len(key_fields) > 1 else (change.key,)
    key = dict(zip(key_fields, map(_plain_part, parts), strict=True))
    new = None if change.record is None else row_of(texts, change.record)
    if as_json:
        old = None if change.old_record is None else row_of(texts, change.old_record)
        _print_json(change, {"key": key, "record": new, "old_record": old})
    else:
        _print_line(change, output.json_text(key), None if new is None else output.json_text(new))


def _plain_part(part: Any) -> Any:
    value = part.value if isinstance(part, enum.Enum) else part
    return value if value is None or isinstance(value, (int, float, str, bytes)) else str(value)


def _print_json(change: Change | RecordChange[Any], members: dict[str, Any]) -> None:
    output.print_json(members | {"commit_ts": change.commit_ts, "resume_ts": change.resume_ts})


def _print_line(change: Change | RecordChange[Any], key: str, value: str | None, *, raw: bool = False) -> None:
    what = f"delete\t{key}" if value is None else f"put\t{key}\t{value}"
    output.line(f"{int(change.commit_ts)}\t{what}", raw=raw)
