"""The advice for changes that a strict client refuses until somebody has reviewed them. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pytikv.model.catalog.advice import migrations_or
from pytikv.model.inferred.description.changes import Change, Difference

_OF_CODE: Final = frozenset(
    {Change.READING_CHANGED, Change.CODE_CHANGED, Change.VALIDATOR_CHANGED, Change.FACTORY_CHANGED}
)
"""A migration file does not record a class's code, so migrations would end the refusal and repair nothing."""


def way_to_accept(table: str, cls: type, changes: Sequence[Difference]) -> str:
    """Return a clause that says how to go on with changes that are right."""
    subjects = dict.fromkeys(f"{table}.{one.name}" if one.name else table for one in changes)
    accept = f"run: pytikv table accept {' '.join(subjects)} --tables MODULE"
    return accept if any(one.change in _OF_CODE for one in changes) else migrations_or(accept, cls)
