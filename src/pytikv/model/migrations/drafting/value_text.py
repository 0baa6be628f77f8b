"""Read the text of `--value` as a value of its field. No I/O."""

from __future__ import annotations

import contextlib
import decimal
import json
from typing import Any

from pytikv.model.description.field_types import MEMBERS, scalar_in
from pytikv.model.files.text_values import chosen, scalar_from_text
from pytikv.model.schemas.types import Type, arms_of
from pytikv.model.schemas.values import as_json, fault_of, typed, with_field_names


def value_of(text: str, type_: Type) -> Any:
    """Return `null` and JSON that fits the type as they are. Read any other text like the cell of a file.

    A text that fits in neither way is left for the step to refuse.

    >>> value_of("10115", {"type": "string"}), value_of("10115", {"type": "integer"})
    ('10115', 10115)
    """
    try:
        parsed = json.loads(text)
    except (ValueError, RecursionError):
        return _of_cell(text, type_, text)
    stored = with_field_names(type_, parsed, reverse=True)
    if parsed is None or fault_of(type_, stored) is None:
        exact = json.loads(text, parse_float=decimal.Decimal)
        return _with_exact_digits(with_field_names(type_, typed(type_, stored)), parsed, exact)
    return _of_cell(text, type_, parsed)


def _with_exact_digits(shown: Any, parsed: Any, exact: Any) -> Any:
    """Take a number from `exact` wherever `shown`, which has the field's types, has a Decimal."""
    if isinstance(shown, decimal.Decimal):
        return exact
    if isinstance(shown, list):
        return list(map(_with_exact_digits, shown, parsed, exact))
    if isinstance(shown, dict):
        members = {next(iter(as_json({key: None}))): one for key, one in shown.items()}
        return {key: _with_exact_digits(members.get(key), one, exact[key]) for key, one in parsed.items()}
    return parsed


def _of_cell(text: str, type_: Type, otherwise: Any) -> Any:
    if fault_of(type_, text) is None:
        return text
    for arm in arms_of(type_):
        with contextlib.suppress(ValueError, ArithmeticError):
            return _of_arm(text, arm)
    return otherwise


def _of_arm(text: str, arm: Type) -> Any:
    """Raises ValueError unless the text is a value of one alternative."""
    names = {name.casefold(): value for name, value in arm.get(MEMBERS, {}).items()}
    if "prefixItems" not in arm and text.strip().casefold() in names:
        return names[text.strip().casefold()]
    if "enum" in arm:
        return chosen(text, arm["enum"])
    if (scalar := scalar_in(arm)) is None:
        raise ValueError("only JSON can give such a value")
    return scalar_from_text(scalar.cls, text)
