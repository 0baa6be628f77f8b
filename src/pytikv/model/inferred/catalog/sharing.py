"""Keep a writer from breaking other programs of its table, whose fields and indexes its class may lack.

These writes raise `SchemaError`:

* adding a row without a field that has no constant default, unless a newer release with all applied fields has given it
  one and has written after its review;
* adding a row without an indexed field for which the classes in use have different defaults;
* a write that would take an index out of use;
* a put or update without the table's `revision=`, if the class has that field or is a protobuf message.

`accept` allows such a write, at the cost of the other programs, so a script should import the service's class instead.
`apply` allows it too, unless the field or index belongs to another service. A release that was applied earlier needs
neither. If it adds rows without a required field, it logs a warning: backfill them before you deploy the newer release
again. A class that pytikv 0.3.0 has admitted is subject only to the rules about indexes.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.model.catalog.duties import Declaration
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.catalog.admission import Admission
from pytikv.model.inferred.catalog.comparisons import Comparisons
from pytikv.model.inferred.catalog.descriptions import (
    BecameManaged,
    UnmanagedTransitions,
    aborted,
    edit_row,
    run_repeatable,
)
from pytikv.model.inferred.catalog.doubts import way_to_accept
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.inferred.description.facts import Facts

logger: Final = logging.getLogger("pytikv")

_ROLLED_BACK: Final = (
    "an earlier release adds rows to table %r without %s, which a later release needs. Before that release runs again, "
    "backfill these rows, and check them with pytikv table plan --sample 0"
)


class Sharing:
    """The checks and catalog changes that precede such a writer's writes. Threads and tasks may share it."""

    def __init__(self, declaration: Declaration, comparisons: Comparisons, admission: Admission) -> None:
        self._declaration = declaration
        self._comparisons = comparisons
        self._admission = admission
        self._key = declaration.layout.catalog_key

    async def note_gaps(self, backend: TxnBackend, gaps: frozenset[str]) -> None:
        """Store that a row may lack some fields, before it is written."""
        if not gaps:
            return
        leases = Leases.of(backend, self._key)
        facts = Facts.of((leases.recent(backend) or await leases.read(backend)).row)
        if facts.with_gaps(gaps) == facts:
            return

        def edit(row: CatalogRow) -> None:
            Facts.of(row).with_gaps(gaps).store_in(row)

        await run_repeatable(backend, lambda txn: edit_row(txn, self._declaration.schema.place, edit))
        leases.revoke()

    async def abandon(self, backend: TxnBackend, indexes: Mapping[str, str]) -> None:
        """Take indexes out of use that the writer cannot maintain, each with the reason. Raises SchemaError."""
        await self.require_review(backend, [Difference(Change.INDEX_ABANDONED, name) for name in indexes])

        def choose(row: CatalogRow) -> dict[str, str]:
            return {name: indexes[name] for name in self._declaration.duty(row).blocked if name in indexes}

        try:
            await UnmanagedTransitions(self._declaration, backend).retire(choose)
        except BecameManaged:
            raise aborted(self._declaration.schema.name) from None

    async def require_review(self, backend: TxnBackend, harms: Sequence[Difference]) -> None:
        """Raise SchemaError unless the release was applied, or these `harms` were accepted for it."""
        allowed = Leases.of(backend, self._key).allowed
        wanted = {(self._comparisons.digest, one.change, one.name) for one in harms}
        if wanted <= allowed:
            return
        review = await self._admission.review(backend)
        for one in review.refused:
            if (self._comparisons.digest, one.change, one.name) in wanted:
                raise _stopping(self._declaration.schema.name, self._declaration.cls, one)
        if fields := [one.name for one in review.omitted if one in harms]:
            logger.warning(_ROLLED_BACK, self._declaration.schema.name, ", ".join(map(repr, fields)))
        # An index that is not ready needs no review, but it may become ready.
        allowed.update(one for one in wanted if one[1] is not Change.INDEX_ABANDONED)


def _stopping(table: str, cls: type, harm: Difference) -> SchemaError:
    if harm.change is Change.INDEX_ABANDONED:
        fault = f"this class cannot maintain the index {harm.name!r}"
        effect = (
            "takes the index out of use for all programs: their queries by it fail until it is built again, and so do "
            "their writes if it is unique"
        )
    elif harm.change is Change.REVISION_REMOVED:
        fault = f"the table lacks revision={harm.name!r}, so other programs could undo the write with a stale record"
        effect = "does not raise the revision"
    else:
        fault = f"other programs cannot read a new row without the field {harm.name!r}, which has no constant default"
        effect = "adds rows that these programs cannot read"
    return SchemaError(
        f"nothing was written to table {table!r}, because {fault}. Write with the class and the indexes of the "
        f"deployed release. A write with this class {effect}. Only if no program needs {harm.name!r} any more, "
        f"{way_to_accept(table, cls, [harm])}"
    )
