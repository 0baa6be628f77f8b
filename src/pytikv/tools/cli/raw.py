"""`get`, `put`, `delete` and `scan`: read and write raw data. Keys and values are escaped (see `files.escape`)."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pytikv.errors import ConfigError, UnsupportedByServer
from pytikv.files.escape import escape, unescape
from pytikv.tools.cli import output
from pytikv.tools.cli.confirmation import confirm_deletion, keys_text, refuse_empty
from pytikv.tools.cli.failures import FAILED, USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.pairs import PairFlags, has_transactional_data, note_transactional_data, scan_selected
from pytikv.tools.cli.session import raw_client

if TYPE_CHECKING:
    from pytikv import RawClient

_KEY_HELP = r"Key, escaped: \xNN for a byte, \\ for a backslash."
_DELETE_BATCH = 512


@command("pytikv get user_1", r"pytikv get 'bin\x00key' --raw")
def get(
    keys: Annotated[list[str], typer.Argument(metavar="KEY", description=_KEY_HELP)],
    flags: PairFlags = PairFlags(),
) -> None:
    """Print the values of one or more keys. The exit code is 1 if a key does not exist.

    With --json, a key that expires has `ttl`, the seconds that are left.
    """
    wanted = [unescape(key) for key in keys]
    with raw_client(flags.url, reads=True) as client:
        found = client.batch_get(wanted) if len(wanted) > 1 else _single(wanted[0], client.get(wanted[0]))
        ttls = _ttls(client, found) if flags.as_json else {}
    missing = [key for key in wanted if key not in found]
    for key in wanted if flags.as_json else found:
        if flags.as_json:
            output.print_json(flags.record(key, found.get(key)) | ({"ttl": ttls[key]} if ttls.get(key) else {}))
        elif len(wanted) > 1:
            flags.show(key, found[key])
        elif flags.raw:
            output.write_raw(found[key])
        else:
            output.line(flags.text(found[key]))
    if missing and not flags.as_json:
        output.note("\n".join(f"not found: {escape(key)}" for key in missing))
    if missing:
        raise typer.Exit(FAILED)


def _single(key: bytes, value: bytes | None) -> dict[bytes, bytes]:
    return {} if value is None else {key: value}


def _ttls(client: RawClient, keys: Iterable[bytes]) -> dict[bytes, int | None]:
    try:
        return client.batch_get_ttl(keys)
    except UnsupportedByServer:
        return {}
    except ConfigError as error:
        output.note(f"expiry times are not shown: {error}")
        return {}


@command("pytikv put user_1 Ada --ttl 60", "pytikv put picture --file me.png", r"pytikv put home 'C:\Users\ada' --raw")
def put(
    key: Annotated[str, typer.Argument(description=_KEY_HELP)],
    value: Annotated[str | None, typer.Argument(description="Value, escaped. - reads standard input.")] = None,
    file: Annotated[Path | None, typer.Option("--file", description="Read the value from a file, unchanged.")] = None,
    raw: Annotated[bool, typer.Option("--raw", description="Take the value unchanged, not escaped.")] = False,
    ttl: Annotated[
        int | None,
        typer.Option(metavar="SECONDS", ge=1, description="Seconds until the key expires. Default: never."),
    ] = None,
    if_absent: Annotated[
        bool,
        typer.Option("--if-absent", description="Write only if the key does not exist. Otherwise exit with code 1."),
    ] = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Write a key."""
    name, data = unescape(key), _value(value, file, raw=raw)
    with raw_client(url) as client:
        is_written = True
        if if_absent:
            is_written = client.add(name, data, ttl=ttl)
        else:
            client.put(name, data, ttl=ttl)
    if as_json:
        output.print_json({"key": escape(name), "written": is_written})
    if not is_written:
        if as_json:
            raise typer.Exit(FAILED)
        raise Failure(f"{escape(name)} exists", advice="remove --if-absent to overwrite it")


def _value(value: str | None, file: Path | None, *, raw: bool) -> bytes:
    if value is not None and file is not None:
        raise Failure("use either VALUE or --file", code=USAGE)
    if file is not None:
        return file.read_bytes()
    if value is None:
        raise Failure("specify a value: VALUE, - for standard input, or --file", code=USAGE)
    if value == "-":
        return sys.stdin.buffer.read()
    return value.encode("utf-8", "surrogateescape") if raw else unescape(value)


@command("pytikv delete user_1 user_2", "pytikv delete --prefix user_ --yes")
def delete(
    keys: Annotated[list[str] | None, typer.Argument(metavar="KEY", description=_KEY_HELP)] = None,
    prefix: Annotated[
        str | None, typer.Option(metavar="PREFIX", description="Delete all keys with this prefix (escaped).")
    ] = None,
    all_: Annotated[bool, typer.Option("--all", description="Delete all raw keys of the keyspace.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", description="Delete a prefix without confirmation.")] = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Delete raw keys, or all with a prefix. Missing keys are ignored. `txn` deletes transactional keys."""
    if all_ and (keys or prefix):
        raise Failure("--all cannot be combined with keys or a prefix", code=USAGE)
    if all_:
        prefix = ""
    elif bool(keys) == (prefix is not None):
        raise Failure("specify either keys or --prefix", code=USAGE)
    else:
        refuse_empty("use --all to delete all raw keys", prefix=prefix)
    wanted = [unescape(key) for key in keys or []]
    if prefix is not None and not yes:
        confirm_deletion(keys_text(prefix), url, briefly="a prefix")
    with raw_client(url, reads=True) as client:
        if prefix:
            client.delete_prefix(unescape(prefix))
        elif prefix is not None:
            client.delete_range(None, None)
        if prefix is not None and has_transactional_data(client, prefix, "", ""):
            output.note(
                "transactional keys with this prefix, such as tables, stay; `pytikv txn delete-prefix` deletes them"
            )
        for start in range(0, len(wanted), _DELETE_BATCH):
            client.batch_delete(wanted[start : start + _DELETE_BATCH])
    if as_json:
        output.print_json({"prefix": prefix} if prefix is not None else {"keys": [escape(key) for key in wanted]})


@command("pytikv scan user_ --limit 10", "pytikv scan --start a --end b --json")
def scan(
    prefix: Annotated[
        str, typer.Argument(description="Prefix of the keys (escaped). Default: all.", show_default=False)
    ] = "",
    start: Annotated[
        str | None, typer.Option(metavar="KEY", description="First key (escaped), instead of PREFIX.")
    ] = None,
    end: Annotated[
        str | None, typer.Option(metavar="KEY", description="End of the range (escaped, exclusive).")
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option(ge=0, description="Maximum number of pairs. 0: all. Default: 100 on a terminal, otherwise all."),
    ] = None,
    reverse: Annotated[bool, typer.Option("--reverse", description="Print in descending order.")] = False,
    keys_only: Annotated[bool, typer.Option("--keys-only", description="Print only keys.")] = False,
    flags: PairFlags = PairFlags(),
) -> None:
    """Print the pairs with a prefix or in a range [start, end), ordered by key."""
    if prefix and (start is not None or end is not None):
        raise Failure("use either PREFIX, or --start and --end", code=USAGE)
    limit = output.limit_of(limit)
    # One more pair shows whether the output is complete.
    ask = limit + 1 if limit else None
    selected = prefix, start or "", end or ""
    with raw_client(flags.url, reads=True) as client:
        pairs = scan_selected(client, *selected, limit=ask, reverse=reverse, keys_only=keys_only)
        for key, value in islice(pairs, limit or None):
            if keys_only:
                output.result({"key": flags.text(key)}, flags.text(key), as_json=flags.as_json)
            else:
                flags.show(key, value)
        if limit and next(iter(pairs), None) is not None:
            output.note(f"stopped after {output.amount(limit, 'pair')}; --limit 0 shows all")
        note_transactional_data(client, *selected)
