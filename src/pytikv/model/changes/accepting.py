"""Store the review of steps, for `accept`."""

from __future__ import annotations

import dataclasses
from typing import Any

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.errors import InvalidArgument
from pytikv.model.changes.planning import Plan, Step, plan_of
from pytikv.model.errors import SchemaError
from pytikv.model.table import Table


async def accept_steps(
    db: AsyncTransactionClient, tables: list[Table[Any]], subjects: list[str], sample: int | None
) -> list[Step]:
    """Store that the steps with some subjects were reviewed, and return them. All names are checked first."""
    # A strict client's plan has all the steps that one would refuse.
    strict = db.with_options(strict=True)
    named = [table for table in tables if any(f"{one}.".startswith(f"{table.name}.") for one in subjects)]
    plans = {table: await plan_of(strict, table, sample, None) for table in named}
    for subject in subjects:
        _check(subject, plans)

    accepted: list[Step] = []
    for table, planned in plans.items():
        steps = [step for step in planned.warnings if step.subject in subjects]
        if steps and not await table.rows.catalog.admission.accept(backend_of(db), {step.name for step in steps}):
            raise SchemaError(f"table {table.name!r} has no description to store a review in: run pytikv table apply")
        accepted += [dataclasses.replace(step, is_refused=False, is_accepted=True) for step in steps]
    return accepted


def _check(subject: str, plans: dict[Table[Any], Plan]) -> None:
    """Raise InvalidArgument unless a step with this subject can be accepted, or has been."""
    open_steps: set[str] = set()
    earlier: set[str] = set()
    for table, planned in plans.items():
        if objection := table.rows.catalog.admission.objection():
            raise SchemaError(objection)
        for step in planned.misfits:
            if step.subject == subject:
                raise InvalidArgument(f"nothing was accepted, because the stored rows do not fit: {step}")
        open_steps.update(step.subject for step in planned.warnings)
        earlier.update(f"{table.name}.{name}" if name else table.name for name in planned.review.accepted)
    if subject not in open_steps | earlier:
        others = f"the steps to review are {', '.join(sorted(open_steps))}" if open_steps else "plan lists the steps"
        raise InvalidArgument(f"nothing was accepted, because no unsafe step or note is about {subject!r}: {others}")
