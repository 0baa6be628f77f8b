"""`table plan` and `table apply`: compare the declared tables with the store, and do what is due."""

from __future__ import annotations

import dataclasses
import enum
from typing import TYPE_CHECKING, Annotated

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import FAILED, Failure, for_commands
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.table.modules import TablesOption, find_tables
from pytikv.tools.cli.table.upkeep import BatchOption, JobsOption, RateOption

if TYPE_CHECKING:
    from pytikv.model import Progress, Step

__all__ = ["apply", "plan"]

SampleOption = Annotated[int, typer.Option(metavar="ROWS", min=0, help="Rows to read from each table. 0: all.")]


class FailOn(enum.StrEnum):
    """The steps for which `table plan` exits with 1."""

    UNSAFE = "unsafe"
    NOTE = "note"
    ANY = "any"

    def fails(self, step: Step) -> bool:
        """Tell whether a step is one of them."""
        return self is FailOn.ANY or step.action in ("unsafe", self.value)


FailOnOption = Annotated[FailOn, typer.Option(help="The steps for which the exit code is 1. note includes unsafe.")]
AcceptOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME", help="A reviewed step, such as user.status. It is shown, but does not fail. Repeatable."
    ),
]


def plan(
    sample: SampleOption = 10_000,
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
    fail_on: FailOnOption = FailOn.ANY,
    accept: AcceptOption = None,
) -> None:
    """List what is due or unsafe if these tables are deployed, and when. Nothing is written.

    The exit code is 0 if there is nothing to list, otherwise 1. In a pipeline, use --fail-on unsafe.
    """
    from pytikv import model

    declared = find_tables(tables).values()
    with transaction_client(url, reads=True) as db, output.progress(known=False) as bar:
        bar.add_task("compare", total=None, detail="")
        steps = model.plan(db, declared, sample=sample or None)
    accepted = set(accept or ())
    for step in steps:
        _show(step, is_accepted=step.subject in accepted, as_json=as_json)
    for name in sorted(accepted - {step.subject for step in steps}):
        output.note(f"no step is about {name}, so --accept {name} has no effect")
    if any(fail_on.fails(step) and step.subject not in accepted for step in steps):
        raise typer.Exit(FAILED)
    if not steps and not as_json:
        output.line(f"nothing is due or unsafe in {output.amount(len(declared), 'table')}")


def _show(step: Step, *, is_accepted: bool, as_json: bool) -> None:
    step = dataclasses.replace(step, reason=for_commands(step.reason))
    if as_json:
        output.print_json(dataclasses.asdict(step) | {"accepted": is_accepted})
    else:
        output.line(f"{step} (accepted)" if is_accepted else str(step))


def apply(
    sample: SampleOption = 10_000,
    batch: BatchOption = 256,
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
    jobs: JobsOption = 1,
    rate: RateOption = None,
) -> None:
    """Store the descriptions, and do the migrations, builds and repairs that `table plan` lists.

    After an interruption, run the command again. Nothing is dropped. A table whose stored rows do not fit is left
    as it is, and the exit code is then 1.
    """
    from pytikv import model

    declared = find_tables(tables).values()
    with transaction_client(url, reads=True) as db, output.progress(known=False) as bar:
        task = bar.add_task("compare", total=None, detail="")

        def on_progress(step: Step, progress: Progress) -> None:
            what = f"{step.action} {step.subject}"
            bar.update(task, description=what, detail=f"{progress.rows:,} rows")
            if progress.position is not None:
                return
            if as_json:
                output.print_json(dataclasses.asdict(step) | {"rows": progress.rows, "written": progress.changed})
            else:
                output.line(f"{what}: {output.amount(progress.rows, 'row')} seen, {progress.changed:,} written")

        try:
            done = model.apply(
                db, declared, sample=sample or None, batch=batch, on_progress=on_progress, jobs=jobs, rate=rate
            )
        except model.SchemaError as error:
            raise Failure(str(error)) from error
    described = [step for step in done if step.action == "describe"]
    for step in described:
        if as_json:
            output.print_json(dataclasses.asdict(step) | {"rows": 0, "written": 0})
        else:
            output.line(f"describe {step.subject}: stored")
    if not done and not as_json:
        output.line("no migration or build is due")
