"""`demo --cluster`: sell seats on a local cluster while a store is down, and chart the bookings per half second."""

from __future__ import annotations

from typing import TYPE_CHECKING

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import FAILED
from pytikv.tools.cli.output import bars

if TYPE_CHECKING:
    from pytikv.tools.demo.outage import OutageReport


_BAR_WIDTH = 32


def demo_cluster(buyers: int, binaries: str | bool | None, *, as_json: bool) -> None:
    from pytikv.cluster import LocalCluster
    from pytikv.tools.demo.outage import sell_through_outage

    output.note("starting PD and three stores")
    with LocalCluster(3, binaries=binaries) as cluster:
        output.note(f"selling seats to {buyers} buyers for 13 s")
        report = sell_through_outage(cluster, buyers, output.note)
    if as_json:
        output.print_json(report.summary())
    else:
        _print(report)
    if not report.sale.ok:
        raise typer.Exit(FAILED)


def _print(report: OutageReport) -> None:
    from pytikv.tools.demo.outage import slots

    sale = report.sale
    output.styled("Seats booked in each half second", "bold")
    rows = []
    for slot in slots(sale.moments, report.events):
        said = [f"{slot.booked:,}", *([f"{slot.failed} failed"] if slot.failed else []), *slot.events]
        rows.append((f"{slot.start_s:.1f} s", float(slot.booked), ", ".join(said)))
    for text in bars(rows, width=_BAR_WIDTH):
        output.line(text)
    verdict = "no seat sold twice, no money lost" if sale.ok else "THE BOOKS ARE WRONG"
    output.line(
        f"{sale.sold:,} seats sold, {sale.gave_up} bookings failed, longest time without a booking {report.gap_s:.1f} s"
    )
    output.styled(verdict, "bold")
    for problem in sale.problems[:5]:
        output.note(f"WRONG BOOKS: {problem}")
