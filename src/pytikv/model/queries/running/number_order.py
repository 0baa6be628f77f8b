"""Refuse an order that would sort numbers by their classes. No I/O.

Keys, index entries and ranks begin with a code for the class, so all ints come before all floats and Decimals.
"""

import decimal
from collections.abc import Iterable, Sequence
from typing import Any, Final

from pytikv.client.txn.for_tables.access import Reader, backend_of
from pytikv.model.records.classes import Records
from pytikv.model.records.values import names_of
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.table_schema import Part
from pytikv.settings.strictness import Hazard, report

_NUMBERS: Final = (bool, int, float, decimal.Decimal)
_ADVICE: Final = "give all its numbers one class, or sort by a property that is declared as `-> float`"


def check_order(txn: Reader, rows: Rows[Any], order: Sequence[Part]) -> None:
    """Raise RowError if a field of `order` is declared with numbers of several classes, such as `int | float`."""
    records = rows.records
    for part in order:
        kind = records.type_of(part.field)
        if not kind.is_loose:
            continue
        if kind.key_classes is not None:
            refuse_mixed_numbers(records, part.field, kind.key_classes)
        elif _is_in_keys(rows, part.field):
            # A query with a limit would never meet the numbers of the next class.
            text = "has no declared type, so its keys would sort ints before all other numbers: declare its type"
            report(Hazard.UNTYPED_ORDER, records.error(text, part.field), strict=backend_of(txn).config.strict)


def _is_in_keys(rows: Rows[Any], field: str) -> bool:
    schema = rows.schema
    return field in schema.key_fields or any(field in index.fields for index in schema.indexes.values())


def refuse_mixed_numbers(records: Records[Any], field: str, classes: Iterable[type]) -> None:
    """Raise RowError if `classes`, the value classes of the order field `field`, include several number classes."""
    numbers = {_number_class(cls) for cls in classes}
    mixed = tuple(cls for cls in _NUMBERS if cls in numbers)
    if len(mixed) > 1:
        raise records.error(f"can be {names_of(mixed)}, which order_by would sort by class: {_ADVICE}", field)


def _number_class(cls: type) -> type | None:
    return next((number for number in _NUMBERS if issubclass(cls, number)), None)
