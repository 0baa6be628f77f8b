"""Conditions on nested or computed values: `c.address.city`, `c.settings["theme"]`, `c.email.lower()`. No I/O.

A nested value that a row lacks is None, also if the field itself is None. These conditions are filters, unless an index
contains the value.
"""

import dataclasses
from collections.abc import Iterable, Sequence

from pytikv.model.queries.language.conditions import Condition, Read
from pytikv.model.records.paths import Path
from pytikv.model.records.values import Subject


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Nested(Condition):
    """The nested or computed value that `path` leads to meets the condition `inner`."""

    path: Path
    inner: Condition

    def matches(self, read: Read) -> bool:
        value = self.path.value(read)
        return self.inner.matches(lambda _: value)

    def subjects(self) -> Iterable[Subject]:
        return (self.path.root,)

    def constant(self) -> bool | None:
        return self.inner.constant()

    def _pieces(self) -> Sequence[str | Condition]:
        return (self.inner,)

    def __repr__(self) -> str:
        return repr(self.inner)
