"""The conditions of `table query`: turn words such as `age>=18` into expressions."""

import contextlib
import datetime
import functools
import operator
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from pytikv.model import Condition, Desc, RowError, Table
from pytikv.model.queries.language.arguments import check_constants, checked_conditions, checked_order
from pytikv.model.queries.language.columns import FieldTypes, checked_range, checked_text, converted
from pytikv.model.queries.language.leaves import HasElement, StartsWith, one_of
from pytikv.model.queries.language.query import Query
from pytikv.model.records.values import ValueType
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.table.cells import texts_of

# Spaces after the operator belong to the value, unless there are some before it too.
_WORD: Final = re.compile(r"(?P<field>\w+)(?P<gap> +)?(?P<sign>[<>!^~=]?=|[<>])(?(gap) *)(?P<text>.*)", re.DOTALL)
_COMPARISONS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_IN_QUOTES: Final = re.compile(r"(['\"]).*\1", re.DOTALL)
_HAS_TIME: Final = re.compile(r"[0-9][:T][0-9]")
_FORMS: Final = "field=value, field==value, field!=value, field>=value (also <, <=, >), field^=prefix or field~=part"
_OPTIONS: Final = (
    (r"call allow_scan\(\)", "add --scan"),
    (r"To sort the .* call allow_sort\(\)", "For a small result, sort the output of --json instead"),
    (r"leave out using\(\), or call allow_sort\(\)", "leave out --index"),
    (r"call using\('([^']+)'\)", r"add --index \1"),
    (r"leave out order_by\(\), and call reverse\(\)", "leave out --order-by, and add --reverse"),
    (r"with reverse\(\)", "with --reverse"),
)
"""The advice of the planner's errors, and the options of the command that do the same."""


class _Term(NamedTuple):
    condition: Condition
    choice_of: str | None
    """The field, if the condition is one of several that may be given for it."""


def query_of(table: Table[Any], words: Sequence[str], order_by: Sequence[str], *, reverse: bool) -> Query:
    """Return the query for conditions, the values of `--order-by` and `--reverse`. Raises Failure and RowError.

    `select` refuses a limit if the index would choose the rows. The command only shows rows, so
    it accepts the order of the index without `--order-by`, and otherwise any order of ties.
    """
    types = table.queries.types
    conditions = tuple(part for one in conditions_of(table, words) for part in checked_conditions(types.records, one))
    for condition in conditions:
        check_constants(types, condition)
    if not order_by:
        return Query(conditions, reverse=reverse, follows_path=True)
    columns = [(table.c[word.removesuffix(":desc")], word.endswith(":desc")) for word in order_by]
    order = [Desc(column) if is_descending else column for column, is_descending in columns]
    return Query(conditions, checked_order(types, order), reverse=reverse, takes_any_rows=True)


@contextlib.contextmanager
def advising_options() -> Iterator[None]:
    """Let the errors of a query name the options of the command instead of the methods of `Select`.

    Other commands must keep the methods, because their errors may come from a query in the user's own code.
    """
    try:
        yield
    except RowError as error:
        text = str(error)
        for method, option in _OPTIONS:
            text = re.sub(method, option, text)
        error.args = (text,)
        raise


def conditions_of(table: Table[Any], words: Sequence[str]) -> list[Condition]:
    """Return the conditions that a row must all meet. Raises Failure and RowError."""
    conditions = []
    choices: dict[str, Condition] = {}
    for condition, field in _Words(table, words).terms():
        if field is None:
            conditions.append(condition)
        else:
            choices[field] = choices[field] | condition if field in choices else condition
    return [*choices.values(), *conditions]


class _Words:
    def __init__(self, table: Table[Any], words: Sequence[str]) -> None:
        self._table = table
        self._texts = texts_of(table)
        self._left = list(reversed(words))

    def terms(self) -> Iterator[_Term]:
        while self._left:
            term = self._term()
            while self._skip("or"):
                term = _Term(term.condition | self._term().condition, None)
            yield term

    def _skip(self, word: str) -> bool:
        return self._left[-1:] == [word] and bool(self._left.pop())

    def _term(self) -> _Term:
        is_negated = self._skip("not")
        if not self._left:
            raise Failure("a condition must follow `or` and `not`", code=USAGE)
        word = self._left.pop()
        if word.lower() == "and":
            raise Failure(
                "`and` is not needed, because a row must meet all conditions", advice="leave out `and`", code=USAGE
            )
        found = _WORD.fullmatch(word)
        if found is None:
            advice = "quote a condition that has < or >, or the shell takes it for a file name"
            raise Failure(f"invalid condition {word!r}: use {_FORMS}", advice=advice, code=USAGE)
        field, sign, text = found.group("field", "sign", "text")
        part = self._table.rows.records.part(field)
        if part is None:
            known = ", ".join(self._table.rows.records.fields)
            raise Failure(f"table {self._table.name!r} has no field {field!r}; it has {known}", code=USAGE)
        _check_habits(found, is_json=part.classes is None)
        condition = self._condition(field, sign, text)
        if is_negated:
            return _Term(~condition, None)
        return _Term(condition, field if sign in ("=", "==", "^=") else None)

    def _value(self, field: str, text: str) -> Any:
        value = self._texts.compared(field, text)
        if isinstance(value, datetime.datetime) and _is_day(text, value):
            try:
                self._table.queries.types.of(field).convert(value)
            except RowError:  # the field has only times with a zone
                output.warn(f"{field} has times with a zone, so {text} means that day in UTC")
                return value.replace(tzinfo=datetime.UTC)
        return value

    def _condition(self, field: str, sign: str, text: str) -> Condition:
        column, types = self._table.c[field], self._table.queries.types
        if sign in _COMPARISONS:
            bound = self._value(field, text)
            _explain_day(field, sign, text, bound)
            compared: Condition = _COMPARISONS[sign](column, bound)
            return compared
        if sign == "~=":
            kind = types.of(field)
            convert = self._value if kind.may_be(str, bytes) else self._texts.element
            return column.contains(text if kind.choices else convert(field, text))

        # The remaining forms are about elements if an index has the field as its `each`.
        of_elements = field in types.by_element
        if sign == "^=":
            kind = types.searched(field)
            starts = StartsWith(kind.subject, checked_text(kind, text))
            return HasElement(kind.subject, starts) if of_elements else starts
        convert = self._texts.element if of_elements else self._value
        bounds = None if sign == "==" else _bounds(types.searched(field), text, functools.partial(convert, field))
        if bounds is not None:
            condition = _in_range(types, field, *bounds)
        else:
            value = convert(field, text)
            _explain_day(field, sign, text, value)
            condition = _equal_to(types, field, value)
        return ~condition if sign == "!=" else condition


def _bounds(kind: ValueType, text: str, convert: Callable[[str], object]) -> tuple[object, object] | None:
    """Return the ends of `low..high`, or None if `text` is a single value. Dots in a text are a part of the text."""
    low, dots, high = text.partition("..")
    is_untyped = kind.classes is None
    if not dots or (kind.may_be(str, bytes) and not is_untyped):
        return None
    bounds = (convert(low) if low else None, convert(high) if high else None)
    if is_untyped and (text == ".." or any(isinstance(end, (str, bytes)) for end in bounds)):
        return None
    return bounds


def _equal_to(types: FieldTypes[Any], field: str, value: object) -> Condition:
    """Return the condition of `field=value`. None is always compared with the field itself, not with its elements."""
    whole, kind = types.of(field), types.searched(field)
    if field not in types.by_element or (value is None and whole.allows_none):
        return one_of(whole.subject, [converted(whole, value)])
    return HasElement(whole.subject, one_of(kind.subject, [] if value is None else [converted(kind, value)]))


def _in_range(types: FieldTypes[Any], field: str, low: object, high: object) -> Condition:
    """Return the condition of `field=low..high`. None is an open end."""
    inside = checked_range(types.searched(field), low, high)
    # A range without bounds excludes no row, not even one without elements.
    if field not in types.by_element or inside.constant():
        return inside
    return HasElement(types.of(field).subject, inside)


def _check_habits(found: re.Match[str], *, is_json: bool) -> None:
    """Refuse signs and quotes that would become a part of the value. `==` takes any text as it is."""
    field, sign, text = found.group("field", "sign", "text")
    signs = found.string[found.start("sign") :][:2]
    if signs == "<>":
        raise Failure(f"invalid condition {found.string!r}: write != instead of <>", code=USAGE)
    if signs in ("=>", "=<"):
        meant = f"{field}{signs[::-1]}{text[1:].lstrip()}"
        advice = f"to compare, write {meant}, or for that text, {field}=={text}"
        raise Failure(f"invalid condition {found.string!r}", advice=advice, code=USAGE)
    if sign != "==" and _IN_QUOTES.fullmatch(text) and not (is_json and text.startswith('"')):
        problem = f"the quotes of {text} are a part of the value; without them, write {field}{sign}{text[1:-1]}"
        exact = f"{'not ' if sign == '!=' else ''}{field}=={text}"
        other = f"write {exact}" if sign in ("=", "!=") else "leave out the last quote, or query in Python"
        raise Failure(problem, advice=f"for a text with quotes, {other}", code=USAGE)


def _is_day(text: str, value: datetime.datetime) -> bool:
    return value.time() == datetime.time() and not _HAS_TIME.search(text)


def _explain_day(field: str, sign: str, text: str, value: object) -> None:
    """Warn if a day stands for its first moment, where the reader would expect the whole day."""
    if not isinstance(value, datetime.datetime) or not _is_day(text, value):
        return
    day = value.date()
    if sign in ("<", ">=") or day == datetime.date.max:
        return
    after = day + datetime.timedelta(days=1)
    instead = {"<=": f"<{after}", ">": f">={after}", "!=": f"!={day}..{after}"}
    whole = field + instead.get(sign, f"={day}..{after}")
    output.warn(f"{field} has times, so {text} means 00:00 on that day; to count the whole day, write {whole}")
