"""Parse the arguments of a query method into one immutable `Query`. No I/O.

Nothing else looks at these arguments. Keywords name both options and fields, so a keyword can be unclear. A read then
keeps the meaning that it always had, and warns. A call that changes rows refuses it, and so does a strict client.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Generic, NamedTuple, TypeVar, cast

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.earlier_queries.keywords import (
    Keyword,
    doubt_about,
    is_pair_of_integers,
    keyword_condition,
    pair_advice,
)
from pytikv.model.errors import RowError, shown
from pytikv.model.queries.language.arguments import (
    SuspectConstant,
    about_name,
    checked_conditions,
    checked_fields,
    checked_function,
    checked_order,
    suspect_constant,
)
from pytikv.model.queries.language.column_texts import hidden_name
from pytikv.model.queries.language.columns import Column, FieldTypes
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.query import Query, QueryWarning
from pytikv.model.storage.table_schema import DeclaredTable, Part
from pytikv.model.storage.tuples import Desc
from pytikv.settings.strictness import Hazard, report

R = TypeVar("R")


class _Method(NamedTuple):
    options: frozenset[str]
    """The keywords that are not conditions."""
    is_ordered: bool = True
    changes_rows: bool = False


class _Finding(NamedTuple):
    """A hazard in the condition on a field."""

    hazard: Hazard
    field: str
    text: str
    is_refused: bool = False
    """Whether a call that changes rows raises RowError for every client."""


_COMMON: Final = frozenset({"order_by", "index", "reverse", "scan", "where"})
_ROWS: Final = _COMMON | {"limit", "fields"}
_BULK: Final = _Method(_COMMON | {"batch", "on_progress"}, is_ordered=False, changes_rows=True)
METHODS: Final = {
    "query": _Method(_ROWS),
    "explain": _Method(_ROWS),
    "arrow": _Method(_ROWS | {"types"}),
    "first": _Method(_COMMON | {"fields"}),
    "page": _Method(_COMMON | {"fields", "cursor"}),
    "count": _Method(_COMMON | {"limit"}, is_ordered=False),
    "delete_where": _BULK,
    "update_where": _BULK._replace(options=_BULK.options | {"limit", "fields"}),
}
_CLEAR: Final = (int, str)
"""The most common values of keywords, which need no further look unless their field lists its values."""
_USER_FRAME: Final = 4
"""The frames from a warning to the program: `_report`, `parse`, the method of the table."""


class Parser(Generic[R]):
    """Parses the queries of one table. Threads may share it."""

    def __init__(self, schema: DeclaredTable, types: FieldTypes[R]) -> None:
        self._types = types
        self._records = types.records
        self._is_text = schema.is_text
        self._schema = schema
        options = {name for method in METHODS.values() for name in method.options}
        self._like_options = frozenset(name for name in options if types.records.part(name) is not None)

    def parse(
        self, name: str, expressions: Sequence[object], keywords: Mapping[str, object], strict: bool = False
    ) -> Query:
        """Parse the arguments of the method `name`. Raises WrongType, InvalidArgument and RowError."""
        method = METHODS[name]
        options, by_field = self._split(method, keywords)
        if isinstance(options.get("where"), Condition):
            expressions = (*expressions, options.pop("where"))
        elif "where" in options and isinstance(more := options["where"], Mapping):
            by_field = self._joined(by_field, more)
            del options["where"]

        conditions: list[Condition] = []
        for given in expressions:
            conditions += self._expression(given)
            if suspect := suspect_constant(self._types, cast("Condition", given).resolved()):
                self._report(name, _of_constant(suspect), strict)
        for field, given in by_field.items():
            keyword = keyword_condition(self._types, field, given, strict)
            conditions.append(keyword)
            if finding := self._about_keyword(method, field, keyword):
                self._report(name, finding, strict)
        if self._like_options:
            for field, text in self._doubts(method, keywords, by_field, expressions):
                self._report(name, _Finding(Hazard.UNCLEAR_KEYWORD, field, text, is_refused=True), strict)

        query = self._with_options(method, tuple(conditions), options) if options else Query(tuple(conditions))
        if method.changes_rows:
            self._check_change(name, query)
        return query._replace(is_strict=True) if strict else query

    def check_unique_values(self, fields: Mapping[str, object], strict: bool) -> None:
        """Report a doubtful value in a call of `by` or `by_for_update`."""
        for field, given in fields.items():
            if self._records.part(field) is None:
                continue
            if text := self._types.searched(field).objection(given) or about_name(self._records.table, given):
                self._report("by", _Finding(Hazard.DOUBTFUL_VALUE, field, text), strict)

    def _split(self, method: _Method, keywords: Mapping[str, object]) -> tuple[dict[str, object], dict[str, object]]:
        """Return the keywords that are options, and those that are conditions."""
        options: dict[str, object] = {}
        by_field: dict[str, object] = {}
        for name, given in keywords.items():
            is_option = name in method.options
            if name == "order_by" and name in self._like_options:
                is_option = any(isinstance(one, (Desc, Column)) for one in _listed(given))
            (options if is_option else by_field)[name] = given
        return options, by_field

    def _joined(self, by_field: dict[str, object], more: Mapping[str, object]) -> dict[str, object]:
        if twice := more.keys() & by_field.keys():
            raise self._records.error("has two conditions in this query: one in where=, one as an argument", min(twice))
        return {**by_field, **more}

    # --- conditions ---------------------------------------------------------------------------------------------------

    def _expression(self, given: object) -> tuple[Condition, ...]:
        """Check a positional argument, and return the conditions that it joins with `&`."""
        if not isinstance(given, Condition):
            raise WrongType(
                f"a condition must compare a field of table.c, as in table.c.age >= 18 or table.c.note == None, but "
                f"this is {shown(given)}. Options are passed by keyword"
            )
        return checked_conditions(self._records, given)

    def _check_change(self, name: str, query: Query) -> None:
        if query.limit is not None or query.fields is not None:
            raise self._records.error(f"takes neither limit= nor fields= in {name}: it changes all rows that match")
        if not query.may_exclude_rows(self._schema):
            everything = "use truncate" if name == "delete_where" else "pass where=lambda row: True"
            raise self._records.error(
                f"needs conditions for {name}, and this call has none that could exclude a row: for all rows, "
                f"{everything}"
            )

    # --- unclear keywords ---------------------------------------------------------------------------------------------

    def _about_keyword(self, method: _Method, field: str, keyword: Keyword) -> _Finding | None:
        """Return what is unclear or doubtful about the value of a keyword."""
        given = keyword.given
        if type(given) in _CLEAR and not self._types.searched(field).is_enumerated and not hidden_name(given):
            return None
        text, is_refused = doubt_about(self._types, field, given)
        if text:
            return _Finding(Hazard.UNCLEAR_KEYWORD, field, text, is_refused)
        if method.changes_rows and is_pair_of_integers(given):
            return _Finding(Hazard.PAIR_AS_RANGE, field, pair_advice(field, given))
        if suspect := suspect_constant(self._types, keyword.meaning):
            return _of_constant(suspect)
        return None

    def _doubts(
        self,
        method: _Method,
        keywords: Mapping[str, object],
        by_field: Mapping[str, object],
        expressions: Sequence[object],
    ) -> list[tuple[str, str]]:
        """Return the keywords that could mean both a field and an option, each with an explanation."""
        doubts = []
        # A call that has a condition on the field in another way shows that its author knows both meanings.
        known = {one.field for given in expressions for one in cast("Condition", given).subjects()}
        if isinstance(where := keywords.get("where"), Mapping):
            known |= where.keys()
        for field in sorted((self._like_options & method.options & keywords.keys()) - known):
            meaning = self._as_condition(field, keywords[field])
            if meaning is None:
                if method.changes_rows and _may_be_mistyped(field, keywords[field]):
                    text = f"has the name of an option, and cannot be {shown(keywords[field])}"
                    doubts.append((field, f"{text}: for the option, also pass an expression on c.{field}"))
            elif field not in by_field:
                advice = f"for a condition, write {meaning}"
                doubts.append((field, f"has the name of an option, and {field}= is the option: {advice}"))
            elif self._could_be_order(keywords[field]):
                advice = f"write {meaning}, or for an order pass fields of c, as in order_by=c.id"
                doubts.append((field, f"has the name of an option, but {field}= is a condition: {advice}"))
        return doubts

    def _as_condition(self, field: str, given: object) -> str | None:
        """Return the expression that a keyword would be as a condition. None if the field cannot have such a value."""
        kind = self._types.searched(field)
        if given is None and not kind.allows_none:
            return None
        try:
            return shown(keyword_condition(self._types, field, given))
        except RowError:
            return None

    def _could_be_order(self, given: object) -> bool:
        return all(isinstance(one, str) and self._records.part(one) is not None for one in _listed(given))

    def _report(self, name: str, finding: _Finding, strict: bool) -> None:
        """Report what was found in a call of the method `name`."""
        hazard, field, text, is_refused = finding
        warning = error = self._records.error(text, field)
        if name in METHODS and METHODS[name].changes_rows:
            error = self._records.error(f"{text}. {name} does not guess, so nothing was changed", field)
            if is_refused:
                raise error
        report(hazard, error, strict=strict, text=str(warning), category=QueryWarning, stacklevel=_USER_FRAME)

    # --- options ------------------------------------------------------------------------------------------------------

    def _with_options(self, method: _Method, conditions: tuple[Condition, ...], options: Mapping[str, object]) -> Query:
        order = self._order(options["order_by"]) if "order_by" in options else ()
        return Query(
            conditions,
            # An order that nobody sees must not need an index. With text keys it stays, as it did in every version.
            order if method.is_ordered or self._is_text else (),
            _index(options["index"]) if "index" in options else None,
            bool(options.get("reverse")),
            bool(options.get("scan")),
            _limit(options["limit"]) if "limit" in options else None,
            checked_function(options["where"]) if "where" in options else None,
            checked_fields(self._records, options["fields"]) if "fields" in options else None,
        )

    def _order(self, order_by: object) -> tuple[Part, ...]:
        if order_by is None or order_by is ...:
            return ()
        return checked_order(self._types, _listed(order_by))


def _of_constant(suspect: SuspectConstant) -> _Finding:
    return _Finding(Hazard.DOUBTFUL_VALUE, suspect.field, suspect.text, is_refused=suspect.excludes_nothing)


def _may_be_mistyped(option: str, given: object) -> bool:
    """Tell whether the value of an option may be meant for the field of that name, although it has another type."""
    is_flag = option in ("scan", "reverse")
    return given is None or option == "batch" or (is_flag and not isinstance(given, bool))


def _listed(given: object) -> Sequence[object]:
    return given if isinstance(given, (tuple, list)) else (given,)


def _index(name: object) -> str | None:
    if name is not None and not isinstance(name, str):
        raise WrongType(f"index must be the name of an index, not {type(name).__name__}")
    return name


def _limit(limit: object) -> int | None:
    if limit is not None and (isinstance(limit, bool) or not isinstance(limit, int)):
        raise WrongType(f"limit must be an int or None, not {type(limit).__name__}")
    if limit is not None and limit < 0:
        raise InvalidArgument(f"limit must be at least 0, not {limit}")
    return limit
