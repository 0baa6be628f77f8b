"""Describe how a query runs, for `explain`."""

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import QueryPlan, described
from pytikv.model.queries.planning.projection import Projection, projection_of
from pytikv.model.queries.running.executor import Finish, RowPages
from pytikv.model.rows.by_key import Rows


class Explanation(str):
    """A description of how a query runs, for people. Applications should read the attributes instead."""

    table: str
    """The table's name."""
    index_name: str | None
    """The index that is used, or None for the key. After a plan race, the index that gave the most rows."""
    tried: tuple[str | None, ...] = ()
    """All indexes that the query has read, and None for the key. Empty if it did not run."""
    rows_read: int | None = None
    """The rows and index entries examined, also by subqueries and `with_children`. None if the query did not run."""
    rows_returned: int | None = None
    """The rows that met all conditions. None if the query did not run."""


def explain_plan[R](rows: Rows[R], plan: QueryPlan, query: Query) -> Explanation:
    """Describe a plan without running it."""
    tree = plan.choices and plan.choices(frozenset())
    node = plan if tree is None else tree.root
    if isinstance(node, QueryPlan):
        return _explanation(_path_text(rows, node, query, projection_of(rows, node, query)), rows, node)
    return _explanation(described(node) + _further_filters(rows, query), rows, plan)


async def explain_run[R](txn: Reader, rows: Rows[R], plan: QueryPlan, query: Query, finish: Finish) -> Explanation:
    """Run a query, discard its rows, and describe what it has read."""
    pages = RowPages(txn, rows, plan, query)
    by_table = pages.reads.rows_read = {rows.schema.name: 0}
    while page := await pages.next_page():
        await finish(pages.reads, page)
    rows_read = sum(by_table.values())
    by_table[rows.schema.name] -= pages.rows_read
    text = _paths_text(rows, pages, query)
    if inner := [f"{count} of table {table!r}" for table, count in by_table.items() if count]:
        text += f"; read for subqueries and children: {', '.join(inner)}"
    text = f"table {rows.schema.name!r}: {text}; rows read: {rows_read}, returned: {pages.rows_returned}"
    found = _explanation(text, rows, pages.main_plan)
    found.rows_read, found.rows_returned = rows_read, pages.rows_returned
    found.tried = tuple(dict.fromkeys(run.plan.index_name for run in pages.runs))
    return found


def _paths_text[R](rows: Rows[R], pages: RowPages[R], query: Query) -> str:

    used = [run for run in pages.runs if run.is_used]
    texts = [_path_text(rows, run.plan, query, run.projection) for run in used]
    # With a limit of 0 the query never begins.
    text = " and ".join(texts) or explain_plan(rows, pages.plan, query)
    others = [f"{run.plan.describe()} (read {run.rows_read})" for run in pages.runs if not run.is_used]
    if others:
        text += f"; also tried: {'; '.join(others)}"

    return text


def _path_text[R](rows: Rows[R], plan: QueryPlan, query: Query, projection: Projection) -> str:
    text = plan.describe() + _further_filters(rows, query)
    if plan.index is not None:
        text += f"; {'entries alone' if projection.from_entries else 'rows'} are read"
    return text


def _further_filters[R](rows: Rows[R], query: Query) -> str:
    text = ", filtered by a function" if query.where is not None else ""
    if rows.schema.expires is not None:
        text += ", without expired rows"
    return text


def _explanation[R](text: str, rows: Rows[R], plan: QueryPlan) -> Explanation:
    found = Explanation(text)
    found.table, found.index_name = rows.schema.name, plan.index_name
    return found
