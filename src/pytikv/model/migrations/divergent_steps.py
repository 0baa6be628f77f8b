"""Keep `make` and `apply` from giving a table a divergent index or check; see `queries.language.rules`. No I/O."""

from collections.abc import Mapping, Sequence

from pytikv.model.binding.divergent_rules import refuse_divergent, with_rounded_constants
from pytikv.model.migrations.steps.rules import AddCheck, AddIndex
from pytikv.model.migrations.steps.tables import CreateTable
from pytikv.model.schema.definition.schema import StoredSchema


def refuse_divergent_steps(steps: Sequence[object], schemas: Mapping[str, StoredSchema]) -> None:
    """Raise SchemaError if one of `steps` adds a rule that is divergent in `schemas`, the result of all migrations.

    So an old migration can still be applied once a later one has replaced its rule. A table that `steps` create may
    have unrounded constants, so that a new database gets the same schema from old migrations as the existing ones.
    """
    created = {step.table for step in steps if isinstance(step, CreateTable)}
    schemas = {name: with_rounded_constants(one) if name in created else one for name, one in schemas.items()}
    for step in steps:
        match step:
            case CreateTable() if step.table in schemas:
                refuse_divergent(schemas[step.table])
            case AddIndex() if step.table in schemas:
                refuse_divergent(schemas[step.table], [("index", step.index.name)])
            case AddCheck() if step.table in schemas:
                refuse_divergent(schemas[step.table], [("check", step.name)])
            case _:
                pass
