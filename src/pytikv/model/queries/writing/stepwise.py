"""Update or delete the rows of a query as a job, for `Select.backfill` and `Select.delete_in_steps`.

A `Walk` passes over the ranges of the plan, in the order in which they are stored. Each of its transactions rechecks
and changes some rows, so it never overwrites what others have written meanwhile.

A change can move a row's entry ahead of the walk. So a backfill lists the entries of an index at one timestamp, under a
GC barrier. A named job may pause for longer than a barrier lasts, so it walks the table's key, where rows do not move.
"""

# ruff: noqa: SLF001 (the parts of a subquery are hidden only from the users of `Select`)
import dataclasses
import datetime
import functools
import hashlib
import inspect
import itertools
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, cast

from pytikv.client.pages import Paging
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, backend_of, for_deleting, note_scanned, snapshot_at
from pytikv.client.txn.for_tables.barrier import AsyncHeldBarrier
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
from pytikv.jobs.ledgers import Ledger
from pytikv.jobs.parts import Label
from pytikv.model.errors import SchemaError, shown
from pytikv.model.queries.language.conditions import Condition, Negation
from pytikv.model.queries.language.formulas import Assignments
from pytikv.model.queries.language.leaves import one_of
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import InQuery, SubqueryUse, subqueries_in, subqueries_of
from pytikv.model.queries.per_table import Queries
from pytikv.model.queries.planning.plans import QueryPlan, with_fallbacks
from pytikv.model.queries.running.executor import prepared
from pytikv.model.queries.running.loading import keys_of_rows
from pytikv.model.queries.running.ranges import StoredPages, open_pages
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.writing.atomic import Recheck
from pytikv.model.records.change_tracking import FieldSnapshot
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.plain_updates import PlainUpdates
from pytikv.model.schema.catalog.leases import has_ending_cascades
from pytikv.model.schema.catalog.links import CASCADE, RESTRICT, Link
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.storage.job_ledgers import call_ledger, fence_of, named_ledger, table_label
from pytikv.model.storage.jobs import Walk
from pytikv.model.storage.layout import EncodedKey, Span
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.passes import Pass
from pytikv.model.storage.table_schema import DeclaredTable
from pytikv.model.storage.walk import ChangeResult, Found, OnProgress, Pace, Progress, Spans, StepSpans

_CONSTANTS: Final = frozenset({type(None), bool, int, float, str, bytes, datetime.datetime, datetime.date})
_COLUMN: Final = re.compile(r"\bc\.(\w+)")


class StepwiseChange[R]:
    """A job that updates each row of `query` with the changes that `function` returns. Without one, it deletes them."""

    def __init__(self, rows: Rows[R], plan: QueryPlan, query: Query, function: Callable[[R], object] | None) -> None:
        self._rows = rows
        self._plan = plan
        """The plan whose conditions each row is rechecked against."""
        self._walked = plan
        """The plan whose ranges are walked to find the rows."""
        self._query = query
        self._candidates = candidates(query)
        """The query without its `Has` conditions, from which the plans are made."""
        self._has_relations = bool(all_subqueries(query))
        self._function = function
        self._listed_at: int | None = None
        self._has_changed = False

    def __getstate__(self) -> dict[str, Any]:
        # A plan holds functions of its planner, so a worker plans again.
        return {**vars(self), "_plan": self._plan.index_name, "_walked": self._walked.index_name}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        planner, path = Queries(self._rows, b"").planner, state["_plan"]
        plans = (plan for plan in with_fallbacks(planner.plan(self._candidates)) if plan.index_name == path)
        self._plan = next(plans, None) or planner.plan(self._candidates._replace(named=path))
        self._walked = self._plan if state["_walked"] == path else self._all_rows()

    def _all_rows(self) -> QueryPlan:
        return Queries(self._rows, b"").planner.plan(Query())

    async def run(
        self, db: AsyncTransactionClient, pace: Pace, on_progress: OnProgress | None, name: str | None, once: bool
    ) -> Progress:
        """Change all rows. With a `name`, the job is stored, and continues an interrupted job of that name."""
        progress = await self._run(db, pace, on_progress, name, once)
        return progress if progress.was_finished else ChangeResult(progress.rows, progress.changed, progress.position)

    async def _run(
        self, db: AsyncTransactionClient, pace: Pace, on_progress: OnProgress | None, name: str | None, once: bool
    ) -> Progress:
        if self._has_relations:
            pace = dataclasses.replace(pace, isolation="serializable")
        if self._function is None:
            db = for_deleting(db)
            if pace.executor is not None and has_ending_cascades(backend_of(db)):
                # Workers have their own connections, which would follow the cascades that this one refuses.
                pace = dataclasses.replace(pace, executor=None)
        place, snapshot = self._rows.schema.place, await db.snapshot()
        self._rows = await self._rows.on(snapshot)
        self._plan = self._walked = self._plan.in_layout(self._rows.layout)
        related = sorted(related_tables(self._rows.catalog.declaration, self._query)) if self._function is None else []
        fence = await fence_of(db, place, snapshot.ts, related)
        calls_program = self._function is not None or self._query.where is not None or self._rows.layout.sees_records
        walk = Walk(db, pace, on_progress, related=related, calls_program=calls_program, read=self._read)
        if name is not None:
            return await self._run_named(db, walk, name, once)
        deletes = self._function is None
        operation = "delete" if deletes else "backfill"
        ledger = await call_ledger(db, place, operation, fence, pace.executor, is_repeatable=deletes)
        return await self._run_unnamed(db, snapshot, walk, ledger)

    async def _run_unnamed(self, db: AsyncTransactionClient, snapshot: Reader, walk: Walk, ledger: Ledger) -> Progress:
        if self._has_relations:
            self._candidates = await fewer_candidates(snapshot, self._query)
            self._plan = Queries(self._rows, b"").planner.plan(self._candidates)
        self._plan = self._walked = await prepared(snapshot, self._rows, self._plan, is_resumed=False)
        if self._plan.index is None or self._function is None:
            return await walk.run_passes(ledger, self._passes())
        async with AsyncHeldBarrier(db, "backfill") as ts:
            self._listed_at = int(ts)
            # The index must have been complete at that timestamp.
            await prepared(db.snapshot(ts), self._rows, self._plan, is_resumed=True)
            return await walk.run_passes(ledger, self._passes())

    def _passes(self) -> list[Pass]:
        return [Pass(self._spans(), self._step)]

    async def _run_named(self, db: AsyncTransactionClient, walk: Walk, name: str, once: bool) -> Progress:
        by_key = next((plan for plan in with_fallbacks(self._plan) if plan.index is None), None)
        self._plan, self._walked = by_key or self._plan, by_key or self._all_rows()
        await self._rows.catalog.require_table(await db.snapshot())
        place, kind = self._rows.schema.place, "delete" if self._function is None else "backfill"
        label = Label(name, kind, f"table {place.name}", table=table_label(place))
        conditions = sorted(map(self._identity_of, self._query.conditions))

        def identity(spans: Spans) -> tuple[str, str]:
            return kind, hashlib.sha256(repr((conditions, self._query.named, spans)).encode()).hexdigest()

        relative = [(start.removeprefix(place.head), end.removeprefix(place.head)) for start, end in self._spans()]
        ledger = await named_ledger(db, place, label, identity(self._spans()), identity(relative), once=once)
        return await walk.run_passes(ledger, self._passes())

    def _identity_of(self, condition: Condition) -> str:
        """Return a string that identifies `condition` in a stored job, and stays the same if a field is renamed."""
        first_names = self._rows.catalog.declaration.first_names
        fields = [first_names.get(one.field, one.field) for one in condition.subjects()]
        text = repr((fields, condition.identity()))
        return _COLUMN.sub(lambda found: f"c.{first_names.get(found[1], found[1])}", text)

    def _spans(self) -> Spans:
        return sorted((head + start, head + end) for group in self._walked.spans for head, start, end in group)

    def _lister(self, txn: AsyncTransaction) -> Reader:
        """Return the reader with which a step finds its rows: the step's transaction `txn`, or a snapshot."""
        if self._has_relations:
            # A serializable step would otherwise conflict with every write to the range that it has listed.
            return snapshot_at(backend_of(txn), txn.start_ts)
        return txn if self._listed_at is None else snapshot_at(backend_of(txn), self._listed_at)

    async def _read(self, txn: AsyncTransaction, spans: StepSpans, size: int) -> tuple[list[Found], bytes | None]:
        """Read up to `size` key-value pairs from `spans`. Return them, and the last key if more may follow.

        No entries are locked, because writers lock their rows first.
        """
        found: list[Found] = []
        # A long list has far more ranges than a step needs, so they are taken in growing portions.
        waiting, count, reader = iter(spans), 2 * size, self._lister(txn)
        while len(found) < size and (portion := list(itertools.islice(waiting, count))):
            pages = self._pages(reader, portion, size - len(found))
            while len(found) < size and (page := await pages.next_page(size - len(found))):
                found += page
            count *= 2
        return found, found[-1][0] if len(found) == size else None

    def _pages(self, txn: Reader, spans: Spans, wanted: int) -> StoredPages:
        cut = self._walked.head_size
        groups = [[Span(low[:cut], low[cut:], high[cut:])] for low, high in spans if low < high]
        part = dataclasses.replace(self._walked, spans=groups)
        return open_pages(Reads(txn), False, None, part, None, Paging(wanted, wanted=wanted))

    async def _step(self, txn: AsyncTransaction, pairs: Sequence[Found], position: bytes | None) -> int:
        # A migration may have run since the last step.
        rows = self._rows = await self._rows.on(txn)
        # The index may have been dropped since the last step.
        await prepared(txn, rows, self._walked, is_resumed=True)
        if self._has_relations:
            return await self._delete_by_relations(txn, pairs)
        if self._walked.index is None:
            await note_scanned(txn, dict(pairs))
        recheck = Recheck(rows, self._plan, self._query, txn)
        keys = await self._due(self._lister(txn), pairs)
        if not keys:
            return 0
        if self._function is None:
            return await rows.writer.delete_at(txn, rows.layout.row_keys(await recheck.accepted(txn, keys)))

        return await self._change(txn, keys, functools.partial(self._changes, recheck, self._function))

    async def _change(
        self, txn: AsyncTransaction, keys: Sequence[bytes], compute: Callable[[R], Mapping[str, object]]
    ) -> int:
        """Apply the changes that `compute` returns to the rows with `keys`. Return how many rows were written."""
        # Taking a write plan may change the catalog, so a job does that only once it has found a row to change.
        count = await self._change_plainly(txn, keys, compute) if self._has_changed else None
        if count is None:
            count = len(await self._rows.writer.update_rows(txn, keys, {}, compute=compute, skips_expired=True))
        self._has_changed |= count > 0
        return count

    async def _delete_by_relations(self, txn: AsyncTransaction, pairs: Sequence[Found]) -> int:
        """Delete those rows of `pairs` that meet the query's `Has` conditions, and return their number.

        The rows are first filtered on a snapshot, so that the transaction does not conflict with writes to the others.
        """
        rows, snapshot = self._rows, self._lister(txn)
        plan = dataclasses.replace(self._plan, conditions=self._query.conditions, probes_subqueries=True)
        keys = await self._due(snapshot, pairs)
        records = await rows.load(snapshot, keys, snapshot.batch_get)
        verdicts = await Recheck(rows, plan, self._query, snapshot).verdicts(records)
        accepted = await Recheck(rows, plan, self._query, txn).accepted(txn, list(itertools.compress(keys, verdicts)))
        return await rows.writer.delete_at(txn, rows.layout.row_keys(accepted))

    async def _change_plainly(
        self, txn: AsyncTransaction, keys: Sequence[bytes], compute: Callable[[R], Mapping[str, object]]
    ) -> int | None:
        """Update the rows without the general write pipeline. Return their number, or None if the table needs it."""
        rows, updates = self._rows, PlainUpdates(self._rows, txn)
        await rows.catalog.require_table(txn)
        if rows.awaits_schema or not updates.are_possible(await rows.catalog.write_plan(txn)):
            return None
        done = await updates.change(await txn.batch_get(rows.layout.row_keys(keys)), compute)
        if done is None:
            return None
        count, left = done
        if left:
            others = [(EncodedKey(rows.layout.encoded_of_row(key)), changes, None) for key, changes in left.items()]
            count += sum(record is not None for record in await rows.writer.update_each(txn, others))
        return count

    async def _due(self, reader: Reader, pairs: Sequence[Found]) -> list[bytes]:
        """Return the keys of the rows that the scanned `pairs` refer to, and that this step must change.

        A row with several entries in the index is changed only by the step that meets its first entry.
        """
        keys = list(keys_of_rows(self._walked, pairs))
        if self._walked is not self._plan and self._query.named is not None:
            # The index that the query names has no entry for some rows, such as those with an empty list.
            entries = await self._entries_in_plan(reader, keys)
            return [key for key in keys if entries.get(key)]
        if not self._walked.has_repeats or self._function is None:
            return list(dict.fromkeys(keys))
        firsts = await self._first_entries(reader, keys)
        due = [key for key, (stored, _) in zip(keys, pairs, strict=True) if firsts.get(key, stored) == stored]
        return list(dict.fromkeys(due))

    async def _first_entries(self, reader: Reader, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the first existing index entry in the plan's ranges for each of the rows with `keys`."""
        entries = {key: sorted(own) for key, own in (await self._entries_in_plan(reader, keys)).items() if own}
        there = await reader.batch_get([own[0] for own in entries.values()])
        # Only a damaged index lacks an entry.
        if others := [entry for own in entries.values() if own[0] not in there for entry in own[1:]]:
            there |= await reader.batch_get(others)
        stored = {key: [entry for entry in own if entry in there] for key, own in entries.items()}
        return {key: own[0] for key, own in stored.items() if own}

    async def _entries_in_plan(self, reader: Reader, keys: Sequence[bytes]) -> dict[bytes, list[bytes]]:
        """Return for each of the rows with `keys` the index entries that it should have in the plan's ranges."""
        stored, layout, index = self._rows.stored, self._rows.layout, self._plan.index
        assert index is not None
        found = stored.all_at(await reader.batch_get(layout.row_keys(dict.fromkeys(keys))))
        held = await stored.held(reader.batch_get, layout, found, [index.name])
        return {
            row.encoded_key: [entry.key for entry in of_row.entries if self._plan.holds(entry.key)]
            for row, of_row in zip(found, held, strict=True)
        }

    def _changes(self, recheck: Recheck[R], function: Callable[[R], object], record: R) -> Mapping[str, object]:
        if not recheck.accepts(record):
            return {}
        before = FieldSnapshot(self._rows.records, record)
        try:
            changes = function(record)
        except Exception as error:
            self._rows.stored.note_row(error, self._rows.layout.row_key(self._rows.encoded_of(record)))
            raise
        if changes is None:
            changes = {}
        if type(changes) is not dict and not isinstance(changes, Mapping):
            if inspect.iscoroutine(changes):
                changes.close()
                raise WrongType("the function of backfill cannot be async, because it runs within a transaction")
            raise WrongType(f"the function of backfill must return a dict of changes or None, not {shown(changes)}")
        for field in before.changed():
            if field not in changes:
                raise WrongType(
                    f"the function of backfill has set {field!r} in its record or changed it in place, which is not "
                    f"stored: return the changes, as in {{{field!r}: value}}, or work on a copy"
                )
        returned = cast("Mapping[str, object]", changes)
        if _CONSTANTS.issuperset(map(type, returned.values())):
            return returned
        assignments = Assignments(self._rows.records, returned)
        return assignments.given | assignments.computed_for(record)


# --- `Has` in `delete_in_steps` ---------------------------------------------------------------------------------------
# The walk follows the other conditions, and each step probes the related tables for its own rows. A job must not change
# these tables, because the rows that it deletes would then depend on the size and the order of its steps.

MAX_LISTED: Final = 10_000
"""If the subquery of a `Has` has at most this many rows, the walk searches an index for their values."""


def all_subqueries(query: Query) -> list[SubqueryUse]:
    """Return the subqueries of a query at any depth."""
    found = subqueries_in(query)
    for use in found:
        found += [inner for inner in subqueries_in(use.query()) if inner not in found]
    return found


def changed_relative(table: Declaration, query: Query) -> TableLocation | None:
    """Return a table that a subquery of `query` reads and that the delete or its cascades may change, or None."""
    links = [pair for pair in _acting_links(table) if not _excludes_children(query, pair[0])]
    for link, child in links:
        if link.on_delete == CASCADE:
            links += [pair for pair in _acting_links(child) if pair not in links]
    changed = {table.schema.place, *(link.child for link, _ in links)}
    read = [_schema_of(use.condition).place for use in all_subqueries(query)]
    return next((place for place in read if place in changed), None)


def related_tables(table: Declaration, query: Query) -> set[TableLocation]:
    """Return the other tables that deleting the rows of `query` from `table` may read or change."""
    found = {_schema_of(use.condition).place for use in all_subqueries(query)}
    shrinking = [table]
    for parent in shrinking:
        found.update(parent.children, parent.children_by_name())
        cascades = [child for link, child in _acting_links(parent) if link.on_delete == CASCADE]
        shrinking += [child for child in cascades if child not in shrinking]
    return found - {table.schema.place}


def _acting_links(parent: Declaration) -> Iterator[tuple[Link, Declaration]]:
    """Yield each reference to `parent` whose `on_delete` changes the children, with the children's declaration."""
    for child in [*parent.children.values(), *parent.children_by_name().values()]:
        for link in child.parents:
            if link.target.place == parent.schema.place and link.on_delete != RESTRICT:
                yield link, child


def _excludes_children(query: Query, link: Link) -> bool:
    """Return True if `query` selects only rows without children through `link`, so that nothing cascades along it."""
    for condition in query.conditions:
        if isinstance(condition, Negation) and isinstance(condition.inner, InQuery):
            schema, children = _schema_of(condition.inner), condition.inner.source._as_subquery()
            if (schema.place, children.fields) == (link.child, link.fields) and not children.may_exclude_rows(schema):
                return True
    return False


def _schema_of(condition: InQuery) -> DeclaredTable:
    schema: DeclaredTable = cast("Any", condition.source)._queries.rows.schema
    return schema


def candidates(query: Query) -> Query:
    """Return `query` without its subquery conditions. It finds a superset of the rows, which each step rechecks."""
    if not subqueries_in(query):
        return query
    plain = [condition for condition in query.conditions if not subqueries_of([condition])]
    return query._replace(conditions=tuple(plain), scan=True)


async def fewer_candidates(reader: Reader, query: Query) -> Query:
    """Return a query for a superset of the rows of `query`, in which small subqueries are replaced by their values.

    An index can search those values. Larger subqueries are left out, and each step rechecks the full conditions.
    """
    lists: list[Condition] = []
    for condition in query.conditions:
        if not isinstance(condition, InQuery) or not condition.can_read:
            continue
        first_rows = condition.source._as_subquery().at_most(MAX_LISTED + 1)._replace(changes_rows=True)
        # `SubqueryUse.read` leaves out the rows with None, so its result would not show whether the limit was reached.
        try:
            rows = await condition.source._read_rows(Reads(reader), first_rows)
        except SchemaError:
            # The subquery's index may not be built yet. The steps then probe it, and raise if that fails too.
            continue
        if len(rows) <= MAX_LISTED:
            rows = condition.converted([row for row in rows if None not in row])
            lists += [one_of(subject, [row[at] for row in rows]) for at, subject in enumerate(condition.subjects())]
    wider = candidates(query)
    return wider._replace(conditions=(*wider.conditions, *lists))
