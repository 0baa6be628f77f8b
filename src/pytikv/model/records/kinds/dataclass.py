"""The adapter for dataclasses."""

from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Any

from pytikv.model.records.kinds.rebuilt import ReconstructedRecords


class DataclassRecords[R](ReconstructedRecords[R]):
    """Records that are instances of a dataclass."""

    has_typed_decoder = True

    @cached_property
    def _non_init(self) -> frozenset[str]:
        """The fields with `init=False`, which must be set after construction."""
        return frozenset(name for name, field in self.fields.items() if not field.is_argument)

    def create(self, values: dict[str, Any]) -> R:
        if self._non_init.isdisjoint(values):
            return self.cls(**values)
        late = [name for name in values if name in self._non_init]
        record = self.cls(**{name: value for name, value in values.items() if name not in late})
        return self._assigned(record, {name: values[name] for name in late})

    def _reconstructed(self, record: R, changes: Mapping[str, Any], named: Collection[str]) -> R:
        others, pick_others = self._unnamed(changes)
        values = dict(zip(others, pick_others(record)))  # noqa: B905 (a keyword is slow)
        values.update(changes)
        return self.create(values)
