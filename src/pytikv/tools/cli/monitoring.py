"""`monitoring`: write starter files for monitoring TiKV, and list the dashboards and alerts."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import Failure
from pytikv.tools.cli.options import JsonOption, command

if TYPE_CHECKING:
    from pytikv.tools.monitoring.board import Board
    from pytikv.tools.monitoring.starter_files import Kit


@command(
    "pytikv monitoring init watch",
    "pytikv monitoring init watch --target app1:9464 --target app2:9464 --url tikv://127.0.0.1:2379",
)
def init(
    directory: Annotated[Path, typer.Argument(metavar="DIR", description="Directory to write to. Created if missing.")],
    target: Annotated[
        list[str] | None,
        typer.Option(
            metavar="HOST:PORT", description="Metrics address of a program. Can be repeated. Default: 127.0.0.1:9464."
        ),
    ] = None,
    url: Annotated[
        str | None,
        typer.Option(
            metavar="URL", description="Also monitor the servers of this cluster. PD is asked for its stores."
        ),
    ] = None,
    store: Annotated[
        list[str] | None, typer.Option(metavar="HOST:PORT", description="Status address of a store. Can be repeated.")
    ] = None,
    pd: Annotated[
        list[str] | None, typer.Option(metavar="HOST:PORT", description="Address of a PD. Can be repeated.")
    ] = None,
    scrape_interval: Annotated[
        float, typer.Option(ge=0.001, le=86_400, description="How often Prometheus reads the metrics.")
    ] = 15.0,
    force: Annotated[bool, typer.Option("--force", description="Replace existing files that differ.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Write prometheus.yml, rules, dashboards, Grafana's provisioning and a compose file into DIR.

    If an existing file differs, nothing is written without --force. DIR/README.md describes the next steps.
    """
    from pytikv.tools.monitoring.starter_files import DEFAULT_CLIENT, Kit, files, write

    stores, pds = _servers(url) if url else ((), ())
    kit = Kit(
        tuple(target or (DEFAULT_CLIENT,)),
        (*stores, *(store or ())),
        (*pds, *(pd or ())),
        scrape_interval=_for_prometheus(scrape_interval),
    )
    made = files(kit)
    try:
        written = write(directory, made, force=force)
    except FileExistsError as error:
        raise Failure(str(error), advice="choose another directory, or add --force") from None
    if as_json:
        output.print_json({"directory": str(directory), "written": [str(path) for path in written]})
        return
    for path in written:
        output.line(str(path))
    _say_next(directory, len(made) - len(written), kit)


def _for_prometheus(seconds: float) -> str:
    """Return a duration without a fraction, which Prometheus would refuse."""
    ms = round(seconds * 1000)
    return f"{ms}ms" if ms % 1000 else f"{ms // 1000}s"


def _say_next(directory: Path, unchanged: int, kit: Kit) -> None:
    if unchanged:
        output.note(f"{unchanged} files were unchanged")
    output.note(f"monitored: {', '.join((*kit.clients, *kit.stores, *kit.pds))}")
    output.note(f"next: cd {directory} && docker compose up -d, then open http://127.0.0.1:3000; see README.md")


def _servers(url: str) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the status addresses of a cluster's stores, and the addresses of PD, as this machine reaches them."""
    from pytikv.client.base import client_config
    from pytikv.codec.address import join_address
    from pytikv.settings.addresses import locate
    from pytikv.settings.url import is_loopback, split_endpoint
    from pytikv.tools.cli.topology import find_stores

    target, config = client_config(url, {})

    def reached(address: str) -> str:
        return join_address(*locate(config.addresses, *split_endpoint(address)))

    if target.scheme == "embedded":
        raise Failure("an embedded store has no servers to monitor", advice="remove --url")
    stores = []
    for store in find_stores(url):
        if not store.status_address:
            continue
        if is_loopback(store.status_address) and not is_loopback(store.address):  # TiKV's default
            output.note(
                f"not monitored: store {store.address}, since its status address is {store.status_address}. Set TiKV's "
                "server.advertise-status-addr, or add the store with --store"
            )
            continue
        stores.append(store.status_address)
    return tuple(map(reached, stores)), tuple(map(reached, target.endpoints))


@command("pytikv monitoring show", "pytikv monitoring show --json")
def show(as_json: JsonOption = False) -> None:
    """List the panels of the dashboards with their metrics, and the alerts."""
    from pytikv.tools.monitoring.board import CLIENT_BOARD, SERVER_BOARD
    from pytikv.tools.monitoring.rules import ALERTS

    boards = (CLIENT_BOARD, SERVER_BOARD)
    panels = [record for board in boards for record in _panels(board)]
    alerts = [
        {"alert": alert.name, "severity": alert.severity, "for": alert.hold, "expr": alert.expr, "advice": alert.advice}
        for alert in ALERTS
    ]
    rows = [[record["dashboard"], record["panel"], " ".join(record["metrics"])] for record in panels]
    output.listing(panels, ["dashboard", "panel", "metrics"], rows, as_json=as_json)
    rows = [[alert.name, alert.severity, alert.hold] for alert in ALERTS]
    output.listing(alerts, ["alert", "severity", "for"], rows, as_json=as_json)


def _panels(board: Board) -> list[dict[str, Any]]:
    from pytikv.tools.monitoring.board import metric_names

    return [
        {
            "dashboard": board.uid,
            "row": row.title,
            "panel": panel.title,
            "description": panel.description,
            "metrics": sorted({name for query in panel.queries for name in metric_names(query.expr)}),
            "queries": [query.expr for query in panel.queries],
        }
        for row in board.rows
        for panel in row.panels
    ]


@command(panels={"Operate": [init, show]}, needs_subcommand=True)
def monitoring() -> None:
    """Monitor TiKV: dashboards, alerts and starter files."""
