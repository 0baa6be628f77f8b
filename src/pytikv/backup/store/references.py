"""Marks the references (foreign keys) that a restore or copy may break as unchecked.

A child and a parent table are a *torn pair* if they are not restored together from one timestamp; see `restored_links`.
Their references lose the ready state before the first write. That change is made in a catalog row outside the run's
spans, so it survives an interruption. At the end, the references are unchecked and are listed in the parents' catalog
rows.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Final

from pytikv.backup.job import warn
from pytikv.backup.plan.table_search import all_tables, data_spans, label, point, table_at
from pytikv.backup.plan.tables import Move
from pytikv.backup.spans import Span, any_overlap, of_kind
from pytikv.backup.store.marking import Markers, write_options
from pytikv.backup.store.stores import Store, with_retries, write_all
from pytikv.client.txn.blocking.client import Transaction
from pytikv.model.schema.catalog.restored_links import (
    Pair,
    Values,
    after_restore,
    before_restore,
    removed_links,
    torn_pairs,
)
from pytikv.model.upkeep.footprint import Footprint, TableLocation, footprint

_EVERYTHING: Final = Span("txn", b"", b"")

_Edit = Callable[[Collection[Pair], Values, int], dict[bytes, bytes]]
_APPLY: Final = "`pytikv schema apply` with its `finish`"
_ADOPT_AND_APPLY: Final = f"`pytikv schema make initial --from-store`, and then {_APPLY}"


def _apply_command(table: Footprint) -> str:
    return _APPLY if table.is_owned else _ADOPT_AND_APPLY


class References:
    """Tracks the references that one run may break. The run writes the tables in `moves`, or else all of `spans`."""

    def __init__(self, store: Store, spans: Sequence[Span], moves: Sequence[Move] = ()) -> None:
        self._store = store
        self._spans = of_kind("txn", spans)
        self._moves = moves
        self._pairs: set[Pair] = set()
        self._replaced: list[Footprint] = []
        """The tables that the run overwrites."""
        self._is_damaged: Callable[[TableLocation], bool] = lambda place: False

    def before(self, saved: Iterable[Footprint] = ()) -> None:
        """Take the ready state from endangered references, before the first write.

        If a key range is restored, `saved` has the source's tables in that range.
        """
        present: list[Footprint] = []
        if self._moves:
            present += filter(None, (table_at(self._store.scan, move.restored.place) for move in self._moves))
        elif self._has_neighbours():
            present += self._tables()
            self._note(saved)
        self._note(present)
        self._replaced = present
        self._change(before_restore, self._spans)

    def lose(self, places: Collection[TableLocation], *, is_any: bool) -> None:
        """Record that the tables at `places` are incomplete because of damage. `is_any` means that any table may be."""
        self._is_damaged = lambda place: is_any or place in places
        if not self._moves and (places or is_any):
            self._note(self._tables())

    def with_catalogs(self, txn: Transaction) -> None:
        """Mark the endangered references as unchecked, in the transaction that writes the restored catalog rows."""
        self._note(move.restored for move in self._moves)
        self._edit(txn, after_restore, self._free_keys(()))

    def after(self) -> None:
        """Finish marking the references and log warnings about them, after the run has removed its marker."""
        if not self._moves:
            if self._has_neighbours():
                self._note(self._tables())
            self._change(after_restore, ())
        warn(*self._warnings(), *self._removals())

    def _has_neighbours(self) -> bool:
        """Return True if the target has keys outside the spans. Otherwise there is no other table to refer to."""
        return bool(self._spans) and self._store.first_data([_EVERYTHING], self._spans) is not None

    def _tables(self) -> Iterator[Footprint]:
        return (table for span in self._spans for table in all_tables(self._store.scan, span))

    def _note(self, tables: Iterable[Footprint]) -> None:
        self._pairs |= torn_pairs([(table.place, table.catalog) for table in tables], self._is_whole)

    def _is_whole(self, place: TableLocation) -> bool:
        if self._is_damaged(place):
            return False
        if self._moves:
            return any(saved.place == restored.place == place for saved, restored in self._moves)
        return not any(span.without(self._spans) for span in data_spans(footprint(place, None)))

    def _free_keys(self, taken: Sequence[Span]) -> list[bytes]:
        """Return the catalog keys of the torn pairs, except those inside `taken` or an unfinished run's spans."""
        keys = sorted({place.catalog_key for pair in self._pairs for place in pair})
        markers = Markers(self._store, list(map(point, keys))).find() if keys else []
        taken = [*taken, *(span for marker in markers for span in marker.spans)]
        return [key for key in keys if not any_overlap([point(key)], taken)]

    def _change(self, edit: _Edit, taken: Sequence[Span]) -> None:
        if keys := self._free_keys(taken):
            with_retries(lambda: self._store.txn.run(self._edit, edit, keys, **write_options()))

    def _edit(self, txn: Transaction, edit: _Edit, keys: Sequence[bytes]) -> None:
        if keys:
            write_all(txn, edit(self._pairs, txn.batch_get(keys), int(txn.start_ts)))

    def _warnings(self) -> Iterator[str]:
        children = {pair.child for pair in self._pairs}
        tables = list(filter(None, (table_at(self._store.scan, place) for place in sorted(children))))
        commands = {table.place: _apply_command(table) for table in tables}
        linked = torn_pairs([(table.place, table.catalog) for table in tables], lambda place: False)
        for child, parent in sorted(linked & self._pairs):
            yield (
                f"table {label(child)} refers to table {label(parent)}, and they were not restored whole from one "
                f"moment, so rows may lack their parents: run {commands[child]}, which checks that"
            )

    def _removals(self) -> Iterator[str]:
        for before in self._replaced:
            if not removed_links(before.place, before.catalog, None):
                continue  # it had none
            after = table_at(self._store.scan, before.place)
            for link in removed_links(before.place, before.catalog, after.catalog) if after else ():
                yield (
                    f"table {label(link.child)} no longer has the reference {link.name!r} to table "
                    f"{label(link.target.place)}, because its source did not have it. A delete may now leave rows "
                    f"without a parent: run {_apply_command(before)}, which checks the reference and stores it again"
                )
