"""The adapter for msgspec structs."""

import copy
import typing
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from pytikv.model.records.kinds.rebuilt import ReconstructedRecords


class StructRecords[R](ReconstructedRecords[R]):
    """Records that are instances of a msgspec struct."""

    has_typed_decoder = True

    def positional_parameters(self) -> Sequence[str]:
        # The signature of a struct evaluates the annotations of all its bases, also those that are no fields.
        return tuple(typing.cast("Any", self.cls).__match_args__)

    def with_field(self, record: R, name: str, value: object) -> R:
        import msgspec

        changed = copy.copy(record)
        msgspec.structs.force_setattr(typing.cast("msgspec.Struct", changed), name, value)
        return changed

    def _reconstructed(self, record: R, changes: Mapping[str, Any], named: Collection[str]) -> R:
        import msgspec

        return msgspec.structs.replace(record, **changes)  # type: ignore[type-var]  # this kind of record is a struct
