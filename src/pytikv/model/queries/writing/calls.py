"""Check the terminal methods of `Select` that write, and run them with a blocking or asyncio client or transaction."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from pytikv.client.txn.blocking.client import Transaction
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, WrongType
from pytikv.jobs.arguments import check_name
from pytikv.model.errors import read_only, shown
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition
from pytikv.model.queries.language.formulas import Assignments
from pytikv.model.queries.language.leaves import Contains, EndsWith, FoldedContains, FoldedStartsWith, StartsWith
from pytikv.model.queries.language.nested import Nested
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import AS_LIST, subqueries_of
from pytikv.model.queries.per_table import Queries
from pytikv.model.queries.writing.atomic import AtomicChange
from pytikv.model.queries.writing.stepwise import StepwiseChange, all_subqueries, candidates, changed_relative
from pytikv.model.storage.dispatch import Work, WriteNeeds, on_whole_table, writing
from pytikv.model.storage.walk import OnProgress, Pace

Result = Callable[[Any], object]

_UPDATE: Final = WriteNeeds("update", is_query=True, may_extend_expiry=True)
_DELETE: Final = WriteNeeds("delete", is_query=True, deletes=True)


class Writes:
    """The methods that update or delete the rows of one query. Raises WrongType if the table is read-only."""

    def __init__(self, queries: Queries[Any], query: Query) -> None:
        if queries.is_read_only:
            raise read_only(queries.rows.schema.name)
        self._rows = queries.rows
        self._planner = queries.planner
        self._optimizer = queries.optimizer
        self._given = query._replace(changes_rows=True)
        self._query = self._given.in_any_order()

    def update(self, txn: object, changes: Mapping[str, object], result: Result | None = None) -> object:
        """Implement `Select.update`. If `result` is given, return `result(record)` for each new record."""
        rows = self._rows
        if not changes:
            raise rows.records.error("needs at least one change for update, as in update(txn, field=value)")
        assignments = Assignments(rows.records, changes)
        rows.writer.check_changes(assignments.given)
        rows.records.refuse_impossible(assignments.given)
        self._require_condition("update")
        run = self._atomic(assignments, result)
        return writing(rows.schema, _UPDATE, txn, run, fields=assignments.given, computed=assignments.formulas)

    def delete(self, txn: object, result: Result | None = None) -> object:
        """Implement `Select.delete`. If `result` is given, return `result(record)` for each deleted record."""
        self._require_condition("delete")
        return writing(self._rows.schema, _DELETE, txn, self._atomic(None, result))

    def _atomic(self, assignments: Assignments[Any] | None, result: Result | None) -> Work[object]:
        # Records are returned in the order that the query asks for.
        query = self._given if result is not None and self._given.states_order else self._query
        change = AtomicChange(self._rows, self._optimizer, query, assignments)
        if result is None:
            return change.run

        async def run(txn: AsyncTransaction) -> list[object]:
            return [result(record) for record in await change.run_returning(txn)]

        return run

    def backfill(
        self,
        db: object,
        function: Callable[[Any], object],
        pace: Pace,
        report: OnProgress | None,
        job: str | None,
        once: bool,
    ) -> object:
        if not callable(function):
            raise WrongType(f"backfill takes a function that returns the changes for a record, not {shown(function)}")
        if self._query.fields is not None:
            raise InvalidArgument("backfill passes whole records to its function: leave out only() and values()")
        return self._in_steps("backfill", db, function, pace, report, job, once)

    def delete_in_steps(self, db: object, pace: Pace, report: OnProgress | None, job: str | None, once: bool) -> object:
        self._require_condition("delete_in_steps")
        return self._in_steps("delete_in_steps", db, None, pace, report, job, once)

    def _in_steps(
        self,
        name: str,
        db: object,
        function: Callable[[Any], object] | None,
        pace: Pace,
        report: OnProgress | None,
        job: str | None,
        once: bool,
    ) -> object:
        if isinstance(db, (Transaction, AsyncTransaction)):
            raise WrongType(
                f"{name} runs many transactions, so it takes the client. In a transaction, call update or delete"
            )
        if self._query.is_sliced:
            raise InvalidArgument(f"{name} changes all rows that match: leave out limit() and offset()")
        self._check_subqueries(name, deletes=function is None)
        if report is not None and not callable(report):
            raise WrongType(f"on_progress must be a function, not {type(report).__name__}")
        check_name(job, once)
        queries = [self._query, *(use.query() for use in all_subqueries(self._query))]
        if job is not None and any(query.where is not None for query in queries):
            ending = (
                "leave out the name" if function is None else "let the backfill's function return None for other rows"
            )
            raise InvalidArgument(
                f"{name} with a name cannot have a function as a condition, because pytikv cannot tell whether the "
                f"call that continues the job selects the same rows. Write the condition with columns, or {ending}"
            )
        if self._optimizer.plan(self._query).is_stand_in:
            raise self._rows.records.error(
                f"cannot run {name} with | across fields, because the job reads one index: call {name} once for each "
                "alternative, or call allow_scan() to read the whole table"
            )
        change = StepwiseChange(self._rows, self._planner.plan(candidates(self._query)), self._query, function)
        return on_whole_table(self._rows.schema, name, db, change.run, pace, report, job, once, checks_restores=True)

    def _check_subqueries(self, name: str, *, deletes: bool) -> None:
        """Raise InvalidArgument if the query has a subquery that the method `name` cannot evaluate in each step."""
        subqueries = subqueries_of(self._query.conditions)
        if not subqueries:
            return
        if not deletes or not all(use.condition.is_relation for use in subqueries):
            # Reading it once would change rows that no longer match, and reading it in each step takes quadratic time.
            raise self._subquery_refused(name, deletes)
        if changed := changed_relative(self._rows.catalog.declaration, self._query):
            raise InvalidArgument(
                f"{name} cannot take a subquery or Has over table {changed.name!r}, because the job changes that "
                "table, and one step could change which rows the next one selects. Call delete(db), which works in one "
                "transaction, or read the keys with iter(db) and delete them in batches"
            )

    def _subquery_refused(self, name: str, deletes: bool) -> InvalidArgument:
        text = f"{name} cannot take a subquery, whose result may change between the steps. "
        if deletes:
            text += "It takes Has, if a reference connects the tables. "
        ending = "delete(db)" if deletes else "update(db, ...)"
        # The steps ignore an order, but a limit would have to follow it.
        is_sorted = bool(self._given.order) or self._given.max_sorted is not None
        call = "Leave out order_by() and allow_sort(), and call" if is_sorted else "Call"
        return InvalidArgument(
            f"{text}{call} limit(1000).{ending} in a loop until it returns 0, with conditions that exclude finished "
            f"rows. If the result cannot change, pass it as a list: {AS_LIST}"
        )

    def _require_condition(self, name: str) -> None:
        query, schema = self._query, self._rows.schema
        if query.scan:
            return
        narrowing = tuple([condition for condition in query.conditions if not _accepts_any_string(condition)])
        if not query.with_conditions(narrowing).may_exclude_rows(schema):
            raise self._rows.records.error(
                f"needs a condition for {name}, and this query has none that could exclude a row: for all rows, call "
                "allow_scan()"
            )


def _accepts_any_string(condition: Condition) -> bool:
    """Return True for a condition such as `startswith("")`, which can exclude only rows that have no string."""
    match condition.resolved():
        case StartsWith(text=part) | EndsWith(text=part) | Contains(part=part):
            return isinstance(part, (str, bytes)) and not part
        case FoldedStartsWith(text=part) | FoldedContains(text=part):
            return not part
        case Nested(inner=inner):
            return _accepts_any_string(inner)
        case AllOf(parts=parts):
            return all(map(_accepts_any_string, parts))
        case AnyOf(parts=parts):
            return any(map(_accepts_any_string, parts))
        case _:
            return bool(condition.constant())
