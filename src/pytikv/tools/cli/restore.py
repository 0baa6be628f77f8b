"""`restore` and `copy`: write a backup or another store into a store."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

import typer

from pytikv.tools.cli.backup_runs import (
    EndOption,
    JobsOption,
    KindOption,
    PrefixOption,
    RateOption,
    SourceArgument,
    StartOption,
    StartOverOption,
    running,
    summarize,
)
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, add_command


def restore(
    source: SourceArgument,
    prefix: PrefixOption = None,
    start: StartOption = None,
    end: EndOption = None,
    kind: KindOption = None,
    rate: RateOption = None,
    jobs: JobsOption = 4,
    start_over: StartOverOption = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Write a backup into a store that has no data in the backup's range.

    The same command continues an interrupted restore.
    """
    import pytikv.backup

    with running("restore", prefix, start, end, kind, rate, jobs, as_json=as_json) as options:
        report = pytikv.backup.restore(source, url, start_over=start_over, **options)
    summarize("restored", report, as_json=as_json)


def copy(
    from_url: Annotated[str, typer.Argument(help="The store to read.", show_default=False)],
    to_url: Annotated[str, typer.Argument(help="The store to write. Its range must be empty.", show_default=False)],
    prefix: PrefixOption = None,
    start: StartOption = None,
    end: EndOption = None,
    kind: KindOption = None,
    rate: RateOption = None,
    jobs: JobsOption = 4,
    start_over: StartOverOption = False,
    as_json: JsonOption = False,
) -> None:
    """Copy a keyspace into another one, like backup and restore without files.

    The stores may differ in kind and API version. The same command continues an interrupted copy.
    """
    import pytikv.backup

    with running("copy", prefix, start, end, kind, rate, jobs, as_json=as_json) as options:
        report = pytikv.backup.copy(from_url, to_url, start_over=start_over, **options)
    summarize("copied", report, as_json=as_json)


def register(app: typer.Typer) -> None:
    examples: dict[Callable[..., None], list[str]] = {
        restore: ["pytikv restore /mnt/nightly --url embedded:///var/lib/drill", "pytikv restore old --prefix user_"],
        copy: ["pytikv copy embedded:///var/lib/app tikv://pd1:2379/shop"],
    }
    for command, lines in examples.items():
        add_command(app, command, *lines, panel="Backup")
