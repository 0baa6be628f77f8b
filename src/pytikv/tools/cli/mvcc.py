"""`mvcc`: show all stored versions of a key, or check the records of an embedded store."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from pytikv.files.escape import escape, unescape
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import FAILED, USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, RawOption, UrlOption, command
from pytikv.tools.cli.pairs import PairFlags
from pytikv.tools.cli.session import admin_client

if TYPE_CHECKING:
    from pytikv import Consistency, MvccInfo, MvccLock, MvccVersion


@command(
    "pytikv mvcc account_a",
    "pytikv mvcc --start-ts 470714451835879426 --json",
    "pytikv mvcc --check --url embedded:///var/lib/app",
)
def mvcc(
    key: Annotated[
        str | None, typer.Argument(description=r"Key, escaped: \xNN for a byte, \\ for a backslash.")
    ] = None,
    start_ts: Annotated[
        int | None,
        typer.Option(metavar="TIMESTAMP", description="Show what this transaction wrote or locked, instead of a key."),
    ] = None,
    check: Annotated[
        bool,
        typer.Option("--check", description="Check all records of an embedded store. Exit code 1 if any is damaged."),
    ] = False,
    raw: RawOption = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Show the lock and all versions of a key, newest first.

    Each line shows the operation (Put, Del, Lock, Rollback), the start_ts of its transaction, the commit time, and the
    value. The exit code is 1 if nothing was found.
    """
    if (key is not None) + (start_ts is not None) + check != 1:
        raise Failure("specify exactly one of KEY, --start-ts and --check", code=USAGE)
    flags = PairFlags(raw=raw, as_json=as_json)
    with admin_client(url) as client:
        if check:
            _show_check(client.check_consistency(), as_json=as_json)
            return
        infos = [client.mvcc(unescape(key))] if key is not None else client.mvcc_by_start_ts(start_ts or 0)
    infos = [info for info in infos if info.lock is not None or info.versions or info.orphans]
    for info in infos:
        _show(info, flags, with_key=key is None)
    if not infos:
        if not as_json:
            hint = " (raw data has no versions)" if key is not None else ""
            output.note(f"nothing found: {key if key is not None else start_ts}{hint}")
        raise typer.Exit(FAILED)


def _show_check(found: Consistency, *, as_json: bool) -> None:
    output.result(found, str(found), as_json=as_json)
    if not found.is_sound:
        raise typer.Exit(FAILED)


def _show(info: MvccInfo, flags: PairFlags, *, with_key: bool) -> None:
    if flags.as_json:
        output.print_json(info)
        return
    rows = [_lock_row(info.lock, flags)] if info.lock is not None else []
    rows += [_version_row(version, flags) for version in info.versions]
    rows += [("value without a record", ts, "", output.time_text(ts), "", "") for ts in info.orphans]
    columns = ["what", "start_ts", "commit_ts", "time (UTC)", "value", "more"]
    output.table(columns, rows, title=escape(info.key) if with_key else "")


def _lock_row(lock: MvccLock, flags: PairFlags) -> tuple[object, ...]:
    more = [f"primary {escape(lock.primary)}", f"lives {lock.ttl_ms} ms"]
    if lock.for_update_ts:
        more.append(f"for_update_ts {lock.for_update_ts}")
    if lock.min_commit_ts:
        more.append(f"min_commit_ts {lock.min_commit_ts}")
    if lock.use_async_commit:
        more.append("async commit")
    when, value = output.time_text(lock.start_ts), _value(lock.value, flags)
    return f"LOCKED for {lock.kind}", lock.start_ts, "", when, value, ", ".join(more)


def _version_row(version: MvccVersion, flags: PairFlags) -> tuple[object, ...]:
    more = ["another transaction was rolled back here"] if version.has_overlapped_rollback else []
    if version.gc_fence is not None:
        more.append(f"gc_fence {version.gc_fence}")
    when, value = output.time_text(version.commit_ts), _value(version.value, flags)
    return version.kind, version.start_ts, version.commit_ts, when, value, ", ".join(more)


def _value(value: bytes | None, flags: PairFlags) -> str:
    return "" if value is None else flags.value(value) or "(empty)"
