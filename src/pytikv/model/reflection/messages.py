"""The records of a reflected protobuf table. No I/O.

They are messages of a generated class, so queries and exports treat them as those of the application's class. Only the
values that the application gets become dicts.
"""

import base64
from collections.abc import Mapping
from typing import Any

from pytikv.model.binding.message_merging import Purger
from pytikv.model.records.fields import view_of
from pytikv.model.records.framing import BODY
from pytikv.model.records.kinds.protobuf.dicts import with_dicts
from pytikv.model.records.kinds.protobuf.records import MessageRecords
from pytikv.model.records.kinds.protobuf.unknown_fields import has_unknown
from pytikv.model.schema.definition.description import Description
from pytikv.model.schema.definition.fields import Record
from pytikv.model.schema.definition.message_types import message_class


class ReflectedMessages(MessageRecords[Any]):
    """Messages of the class that `description` has. `record` knows the fields that migrations have dropped."""

    is_reflected = True

    def __init__(self, description: Description, record: Record | None, *, has_extras: bool) -> None:
        view = view_of(message_class(description.message, description.descriptor))
        assert view is not None
        super().__init__(view, description.name)
        self.has_extras = has_extras
        self.as_result = self._as_dicts
        self._purged = Purger(record or Record("", {}), {})

    def extras(self, record: Any) -> Mapping[str, Any]:
        """Return the bytes of a message under `BODY` if it has unknown fields. Dropped ones do not count."""
        if not has_unknown(record):
            return {}
        body = self._purged(record.SerializePartialToString(deterministic=True))
        return {BODY: body} if has_unknown(self.cls.FromString(body)) else {}

    def json_members(self, record: Any) -> dict[str, Any]:
        extras = {name: base64.b64encode(body).decode() for name, body in self.extras(record).items()}
        return super().json_members(record) | extras

    def _as_dicts(self, result: Any) -> Any:
        if isinstance(result, list):
            return list(map(self._as_dicts, result))
        if type(result) is self.cls:
            return with_dicts(result) | dict(self.extras(result))
        return with_dicts(result)
