"""Store the review of steps, for `accept`."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Any

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.errors import InvalidArgument
from pytikv.model.catalog.leases import Leases
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.catalog.doubts import Doubt, recoded_by
from pytikv.model.inferred.changes.planning import Plan, Step, plan_of
from pytikv.model.inferred.description.changes import Difference
from pytikv.model.inferred.description.reviews import review_of
from pytikv.model.inferred.rules import rules_of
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
        shown = {one: step for one, step in planned.warnings.items() if step.subject in subjects}
        if shown:
            await _store(backend_of(db), table, planned.review.doubt, shown)
        accepted += [replace(step, is_refused=False, is_accepted=True, stops_clients=False) for step in shown.values()]
    return accepted


async def _store(backend: TxnBackend, table: Table[Any], doubt: Doubt | None, shown: Collection[Difference]) -> None:
    rules, names = rules_of(table.rows.catalog), review_of(shown)
    if doubt is not None and rules.admission.code is not None and review_of(doubt.steps) <= names:
        names.add(rules.admission.code.accepted)
    recoded = recoded_by(shown, rules.admission.code, rules.comparisons.declared)
    if not await rules.admission.accept(backend, names, recoded):
        raise SchemaError(f"table {table.name!r} has no description to store a review in: run pytikv table apply")
    if doubt is not None:
        # Programs with code in doubt check for a review only once in each lease, so wait until all have noticed it.
        await Leases.of(backend, table.rows.catalog.key).outwait(backend)


def _check(subject: str, plans: dict[Table[Any], Plan]) -> None:
    """Raise InvalidArgument unless a step with this subject can be accepted, or the subject needs no review."""
    open_steps: set[str] = set()
    earlier: set[str] = set()
    for table, planned in plans.items():
        if objection := rules_of(table.rows.catalog).admission.objection():
            raise SchemaError(objection)
        for step in planned.misfits:
            if step.subject == subject:
                raise InvalidArgument(f"nothing was accepted, because the stored rows do not fit: {step}")
        open_steps.update(step.subject for step in planned.warnings.values())
        earlier.update(f"{table.name}.{name}" if name else table.name for name in planned.review.accepted)
    # Whether a change needs a review depends on the rows, and one deployment script must serve for all stores.
    if subject not in open_steps | earlier and not any(_is_declared(subject, table) for table in plans):
        others = f"the steps to review are {', '.join(sorted(open_steps))}" if open_steps else "plan lists the steps"
        raise InvalidArgument(f"nothing was accepted, because no unsafe step or note is about {subject!r}: {others}")


def _is_declared(subject: str, table: Table[Any]) -> bool:
    """Tell whether a subject names a table, one of its indexes or fields, or something within a field."""
    names = [*table.description.fields, *table.schema.indexes]
    return subject == table.name or any(f"{subject}.".startswith(f"{table.name}.{name}.") for name in names)
