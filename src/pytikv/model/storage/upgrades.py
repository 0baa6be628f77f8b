"""Apply the upgrade functions that the rows of a table of pytikv 0.6 or earlier still await. No I/O.

`CreateTable(upgrade=)` stores the results. Until then, `Table(upgrade=)` can read such a table.

The function of version n is applied to each row that was stored with version n or an earlier one, in the order of the
versions. It works on the stored fields and not on a record, so an old row need not fit today's class.

A renamed field is there under all its names, with the value that a reader gets. The function may change any of them.
"""

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pytikv._support.interrupts import pass_interrupt
from pytikv.model.errors import RowError, SchemaError, explained, shown
from pytikv.model.records.bodies import REFUSALS
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.renames import names_for, resolved, stored_renames, with_old_names
from pytikv.model.storage.table_schema import DeclaredTable

UpgradeFunction = Callable[[Any], Any]
"""Takes the stored fields of a row as a dict and returns those of the next version. For protobuf: the message."""


class Upgrades:
    """The upgrade functions of one table. Immutable. The constructor raises SchemaError for invalid ones.

    `lost` is the highest version for which an earlier release had a function that `functions` lacks. Rows of that
    version and older ones are refused.
    """

    def __init__(
        self,
        functions: Mapping[int, UpgradeFunction],
        schema: DeclaredTable,
        records: Records[Any],
        codec: RowCodec[Any],
        *,
        lost: int = -1,
    ) -> None:
        place, version = f"table {schema.name!r}", codec.version
        if not isinstance(functions, Mapping) or not all(map(callable, functions.values())):
            raise SchemaError(f"{place}: upgrade must map versions to functions, such as {{1: to_version_2}}")
        for old in functions:
            if type(old) is not int or not 0 <= old < version:
                raise SchemaError(f"{place}: upgrade names {old!r}, which is not a version below version={version}")
        if schema.is_text:
            raise SchemaError(f"{place}: rows with text keys store no version, so they cannot be upgraded")
        self._functions = sorted(functions.items())
        self._key_fields = schema.key_fields
        self._records = records
        self._codec = codec
        self._renames = stored_renames(codec.renamed, records.wire_names)
        self._lost = lost
        self.version = max(functions, default=-1) + 1
        """The version of an upgraded row. Later versions need no function."""

    def is_due(self, value: bytes) -> bool:
        """Return True if a stored value needs an upgrade."""
        try:
            version = self._codec.version_of(value)
        except RowError:
            return False  # decoding the value reports the damage
        return version < self.version or version <= self._lost

    def applied(self, values: Sequence[bytes]) -> bytes:
        """Apply the pending upgrades to a row, given its main value and field groups. Return one value. Raises
        RowError.
        """
        from pytikv.model.records.plain import to_plain

        codec, is_message = self._codec, self._codec.name == "protobuf"
        stored = codec.version_of(values[0])
        if stored <= self._lost:
            raise self._records.error(
                f"has a stored row of version {stored}, which needs upgrade[{self._lost}] of an earlier release: "
                "add that function to upgrade= again"
            )
        row: Any = codec.decode(values) if is_message else plain_fields(codec, self._records, values)
        for version, function in self._functions:
            if version >= stored and self._renames:
                row = self._called_with_all_names(version, function, row)
            elif version >= stored:
                row = self._called(version, function, row)
        try:
            body = row.SerializeToString() if is_message else library_of(codec).encode(row, enc_hook=to_plain)
        except REFUSALS as error:
            raise self._records.error(f"cannot store the result of an upgrade: {explained(error)}") from error
        return codec.framed(body, self.version)

    def _called(self, version: int, function: UpgradeFunction, row: Any) -> Any:
        """Call one upgrade function, and raise RowError if it fails, returns another type or changes the key."""
        # A tuple in a key is stored as a list, which the function could change in place.
        kind, key = type(row), [copy.deepcopy(part) if type(part) is list else part for part in self._key(row)]
        try:
            row = function(row)
        except Exception as error:
            pass_interrupt()
            text = f"has a stored row for which upgrade[{version}], given a {kind.__name__}, raised"
            raise self._records.error(f"{text} {type(error).__name__}: {explained(error)}") from error
        if not isinstance(row, kind):
            raise self._records.error(f"needs a {kind.__name__} from upgrade[{version}], not {shown(row)}")
        if self._key(row) != key:
            raise self._records.error(
                f"cannot upgrade a stored row, because upgrade[{version}] changes its primary key"
            )
        return row

    def _called_with_all_names(self, version: int, function: UpgradeFunction, stored: dict[str, Any]) -> Any:
        """Like `_called`, but pass each renamed field under all its names, and keep the value that was changed.

        The field is removed if the function removes all its names.
        """
        before = resolved(dict(stored), self._renames)
        # Each name gets a copy, since the function may change a list in place.
        given = {name: copy.deepcopy(value) for name, value in with_old_names(before, self._renames).items()}
        row = self._called(version, function, given)
        for field in dict.fromkeys(self._renames.values()):
            names = names_for(field, self._renames)
            held = {name: row.pop(name) for name in names if name in row}
            changed = [value for value in held.values() if field not in before or repr(value) != repr(before[field])]
            if changed:
                row[field] = changed[-1]
            elif held:
                row[field] = before[field]
        return with_old_names(row, self._renames)

    def _key(self, row: Any) -> list[Any]:
        if not isinstance(row, dict):
            return [getattr(row, name) for name in self._key_fields]
        members = resolved(dict(row), self._renames)
        return [members.get(self._records.wire_names.get(name, name)) for name in self._key_fields]


def plain_fields(
    codec: RowCodec[Any], records: Records[Any], values: Sequence[bytes], *, by_field: bool = False
) -> dict[str, Any]:
    """Return the fields of a row as JSON or MessagePack has them, without their declared types. Raises RowError.

    They have their stored names, or with `by_field` their names in the class.
    """
    fields: dict[str, Any] = {}
    for value in () if codec.name == "protobuf" else values:
        body = codec.unframed(value)
        try:
            fields.update(library_of(codec).decode(body, type=dict[str, Any]))
        except REFUSALS as error:
            raise records.error(f"has a stored row that cannot be read: {explained(error)}") from error
    if not by_field:
        return fields
    fields = resolved(fields, stored_renames(codec.renamed, records.wire_names))
    return {codec.body.present_name(name): one for name, one in fields.items()}


def library_of(codec: RowCodec[Any]) -> Any:
    """Return the module of msgspec for a codec's format, to work on values without their class."""
    import msgspec

    return msgspec.json if codec.name == "json" else msgspec.msgpack
