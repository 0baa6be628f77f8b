"""`config`: show the options of a client for a URL, with their sources."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command

if TYPE_CHECKING:
    from pytikv.settings.explain import Explained


@command("pytikv config --url 'tikv://pd1:2379?timeout=2'", "PYTIKV_CONFIG=pytikv.toml pytikv config show")
def config(
    action: Annotated[
        Literal["show"] | None,
        typer.Argument(description="show: also print the source, meaning and allowed values of each option."),
    ] = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Show the client options for a URL, and which of them are set.

    Options come from the URL's query, then from environment variables PYTIKV_<OPTION>, then from the TOML file named by
    ?config= or PYTIKV_CONFIG. `pytikv config show` prints the source of each option.
    """
    from pytikv.client.base import gathered_config
    from pytikv.settings.explain import GROUPS, explained

    target, gathered = gathered_config(url, {})
    options = explained(gathered.config, gathered.sources)
    if as_json:
        shown = {one.name: one.value if action is None else _record(one) for one in options}
        output.print_json({"target": str(target), "options": shown})
        return
    by_name = {one.name: one for one in options}
    columns = ["option", "value", ""] if action is None else ["option", "value", "source", "allowed", "meaning"]
    for group, names in GROUPS.items():
        rows = [_row(by_name[name], is_long=action is not None) for name in names.split()]
        output.table(columns, rows, title=f"{group}: {target}")


def _row(one: Explained, *, is_long: bool) -> list[str]:
    value = _text(one.value)
    if is_long:
        return [one.name, value, _source(one), one.allowed, one.meaning]
    return [one.name, value, "" if one.is_default else "set"]


def _record(one: Explained) -> dict[str, Any]:
    record = dataclasses.asdict(one)
    del record["name"]
    return record


def _source(one: Explained) -> str:
    """Return the source of a value, or of each field if they differ."""
    if len(set(one.fields.values())) < 2:
        return one.source
    return ", ".join(f"{field}: {source}" for field, source in one.fields.items())


def _text(value: Any) -> str:
    return "none" if value is None or value in ("", [], {}) else str(value)
