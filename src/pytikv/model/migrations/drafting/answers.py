"""What `make` cannot tell from the classes, and must be told. No I/O."""

from __future__ import annotations

import contextlib
import decimal
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from pytikv.errors import WrongType
from pytikv.model.errors import SchemaError, shown
from pytikv.model.formats.conversion.text_values import chosen, scalar_from_text
from pytikv.model.schema.definition.field_types import MEMBERS, scalar_in
from pytikv.model.schema.definition.types import Type, arms_of
from pytikv.model.schema.definition.values import as_json, fault_of, typed, with_field_names


class FieldGone(SchemaError):
    """No class has the field at `path` any more. `candidates` are the new fields beside it."""

    def __init__(self, message: str = "", *, path: str = "", candidates: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.path = path
        self.candidates = candidates

    @classmethod
    def at(cls, path: str, candidates: Sequence[str]) -> FieldGone:
        """Return the error with its advice."""
        text = f"no class has the field {path} any more. "
        if candidates:
            new = candidates[0] if len(candidates) == 1 else "NEW"
            text += f"If it is now {' or '.join(candidates)}, pass renames={ {path: new} } or --rename {path}={new}. "
        text += f"To delete its values, pass drops={[path]} or --drop {path}"
        return cls(text, path=path, candidates=candidates)


class ValueNeeded(SchemaError):
    """The field at `path` needs a value for the rows that do not bring one. `need` says why."""

    def __init__(self, message: str = "", *, path: str = "", need: str = "") -> None:
        super().__init__(message)
        self.path = path
        self.need = need

    @classmethod
    def at(cls, path: str, need: str, other_way: str, condition: str = "") -> ValueNeeded:
        """Return the error with its advice. A `condition` says how the need depends on another missing answer."""
        text = f"{condition}{need}. Pass values={{{path!r}: ...}} or --value {path}=JSON. Or {other_way}"
        return cls(text, path=path, need=need)


class ValueText(NamedTuple):
    """A value from the command line. What it means depends on the type of its field."""

    text: str


class Answers:
    """The arguments of `make`, by paths such as `user.address.zip`. Each is taken once."""

    def __init__(
        self,
        renames: Mapping[str, str] | None = None,
        drops: Iterable[str] = (),
        values: Mapping[str, object] | None = None,
    ) -> None:
        for name, given in (("renames", renames), ("values", values)):
            if not isinstance(given or {}, Mapping):
                raise WrongType(f"{name} must be a dict with keys such as 'user.mail', not {shown(given)}")
        self.renames = dict(renames or {})
        self.drops = dict.fromkeys([drops] if isinstance(drops, str) else drops, True)
        self.values = dict(values or {})
        self.questions: list[FieldGone | ValueNeeded] = []
        """The answers that were needed, and not given."""

    def take_value(self, path: str, type_: Type, default: object = ...) -> object:
        """Return the value for a field of some type, or else the default."""
        value = self.values.pop(path, default)
        return value_of(value.text, type_) if isinstance(value, ValueText) else value

    def check_none_missing(self) -> None:
        """Raise the first question, with a message that has them all."""
        if len(self.questions) > 1:
            lines = "".join(f"\n  - {one}" for one in self.questions)
            self.questions[0].args = (f"make needs {len(self.questions)} answers:{lines}",)
        for question in self.questions:
            raise question

    def check_all_taken(self) -> None:
        """Raise SchemaError for an answer that fits no change, since it may be misspelt."""
        for path in self.renames:
            raise SchemaError(f"cannot rename {path!r}: the migrations of the given tables have no such TABLE.FIELD")
        for path in self.drops:
            raise SchemaError(f"cannot drop {path!r}: name a TABLE or TABLE.FIELD that only the migrations still have")
        for path in self.values:
            raise SchemaError(f"{path!r} needs no value: it is no TABLE.FIELD that is added or dropped")


# --- value text -------------------------------------------------------------------------------------------------------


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
