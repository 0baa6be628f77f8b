"""The renames, drops and values that the user must give `make`, because the classes do not show them. No I/O."""

import contextlib
import datetime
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


class Question(SchemaError):
    """`make` needs an answer about the field at `path`. The message names the argument that gives it."""

    def __init__(self, message: str = "", *, path: str = "") -> None:
        super().__init__(message)
        self.path = path
        self.for_command = message
        """The message for the command line, which names options of `pytikv schema make` instead of arguments."""


class FieldGone(Question):
    """Asks whether a field that no class has any more was dropped, or renamed to one of the `candidates`."""

    candidates: Sequence[str] = ()

    @classmethod
    def at(cls, path: str, candidates: Sequence[str]) -> FieldGone:
        """Return the error that asks whether the field at `path` was renamed or dropped."""
        new = candidates[0] if len(candidates) == 1 else "NEW"

        def text(rename: str, drop: str) -> str:
            if not candidates:
                return f"no class has the field {path} any more.\nTo delete its values, {drop}"
            return (
                f"no class has the field {path} any more. Was it renamed to {' or '.join(candidates)}?\n"
                f"If so, {rename}\nIf not, {drop}, which deletes its values"
            )

        error = cls(text(f"pass renames={ {path: new} }", f"pass drops={[path]}"), path=path)
        error.for_command = text(f"add --rename {path}={new}", f"add --drop {path}")
        error.candidates = candidates
        return error


class ValueNeeded(Question):
    """`make` needs a value for the rows that lack a field. `need` says why."""

    need = ""

    @classmethod
    def at(cls, path: str, need: str, example: str = "VALUE") -> ValueNeeded:
        """Return the error that asks for a value for the field at `path`."""
        error = cls(f"{need}.\nPass values={{{path!r}: ...}}", path=path)
        error.for_command = f"{need}.\nAdd --value {path}={example}"
        error.need = need
        return error


class ValueText(NamedTuple):
    """A value from the command line. What it means depends on the type of its field."""

    text: str


class Answers:
    """The renames, drops and values given to `make`, by paths such as `user.address.zip`.

    An answer is removed when it is used, so that unused ones can be reported.
    """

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
        self.questions: list[Question] = []
        """The questions for which the user has given no answer."""

    def take_value(self, path: str, type_: Type, default: object = ...) -> object:
        """Remove and return the value for `path`, or `default`. Raises ValueNeeded for a datetime without a zone."""
        value = self.values.pop(path, default)
        if not isinstance(value, ValueText):
            return value
        if (time := _time_without_zone(value.text, type_)) is not None:
            need = (
                f"the value for {path} has no time zone, so an index would refuse it. A time without a zone is "
                f'accepted only as a JSON string, with its quotes: "{time.isoformat()}"'
            )
            raise ValueNeeded.at(path, need, f"{time.isoformat()}Z")
        return value_of(value.text, type_)

    def check_none_missing(self) -> None:
        """If any answers are missing, raise the first `Question`, with a message that lists all of them."""
        if len(self.questions) > 1:
            first = self.questions[0]
            first.args = (_listed([str(one) for one in self.questions]),)
            first.for_command = _listed([one.for_command for one in self.questions])
        for question in self.questions:
            raise question

    def check_all_taken(self) -> None:
        """Raise SchemaError for an answer that fits no change, since it may be misspelt."""
        for path in self.renames:
            raise SchemaError(f"cannot rename {path!r}: the migrations of the given tables have no such TABLE.FIELD")
        for path in self.drops:
            raise SchemaError(
                f"cannot drop {path!r}: name a TABLE or TABLE.FIELD that the migrations have and your classes no "
                f"longer declare"
            )
        for path in self.values:
            raise SchemaError(f"{path!r} needs no value: name a TABLE.FIELD that this migration adds or drops")


def _listed(questions: Sequence[str]) -> str:
    items = ["- " + text.replace("\n", "\n  ") for text in questions]
    return "\n".join([f"make needs {len(questions)} answers:", *items])


# --- value text -------------------------------------------------------------------------------------------------------


def value_of(text: str, type_: Type) -> Any:
    """Parse a value from the command line: as JSON if that is `null` or fits `type_`, and otherwise like a CSV cell.

    Invalid input is returned for the step to refuse.

    >>> value_of("10115", {"type": "string"}), value_of("10115", {"type": "integer"})
    ('10115', 10115)
    """
    try:
        parsed = json.loads(text)
    except ValueError, RecursionError:
        return _of_cell(text, type_, text)
    stored = with_field_names(type_, parsed, reverse=True)
    if parsed is None or fault_of(type_, stored) is None:
        exact = json.loads(text, parse_float=decimal.Decimal)
        return _with_exact_digits(with_field_names(type_, typed(type_, stored)), parsed, exact)
    return _of_cell(text, type_, parsed)


def _time_without_zone(text: str, type_: Type) -> datetime.datetime | None:
    """Return the naive datetime that `text` stands for, if the user has probably forgotten the zone, or None.

    It counts as intended if `text` is a quoted JSON string, or if `type_` allows no zone.
    """
    if text.lstrip().startswith('"'):
        return None
    value = value_of(text, type_)
    if isinstance(value, str) and fault_of(type_, value) is None:
        value = typed(type_, value)
    if not isinstance(value, datetime.datetime) or value.tzinfo is not None:
        return None
    return value if fault_of(type_, as_json(value.replace(tzinfo=datetime.UTC))) is None else None


def _with_exact_digits(shown: Any, parsed: Any, exact: Any) -> Any:
    """Return the JSON value `parsed` without the rounding errors that floats cause in Decimal fields.

    `shown` is the same value converted to the field's type. `exact` is the same JSON with floats parsed as Decimal.
    """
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
    """Parse `text` as a value of `arm`, one member of a union type. Raises ValueError."""
    names = {name.casefold(): value for name, value in arm.get(MEMBERS, {}).items()}
    if "prefixItems" not in arm and text.strip().casefold() in names:
        return names[text.strip().casefold()]
    if "enum" in arm:
        return chosen(text, arm["enum"])
    if (scalar := scalar_in(arm)) is None:
        raise ValueError("a value of this type must be written as JSON")
    return scalar_from_text(scalar.cls, text)
