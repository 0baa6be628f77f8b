"""Keeps the reviews (`pytikv table accept`) of the tables that a restore replaces, so running releases still work."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from pytikv.backup.plan.table_search import all_tables
from pytikv.backup.plan.tables import Move
from pytikv.backup.spans import Span, of_kind
from pytikv.backup.store.marking import write_options
from pytikv.backup.store.stores import Store, patiently, write_all
from pytikv.client.txn.blocking.client import Transaction
from pytikv.model.upkeep.footprint import Place, is_inferred


class Reviews:
    """The reviews that one restore would overwrite: of the tables in `moves`, or else of all tables in `spans`."""

    def __init__(self, store: Store, spans: Sequence[Span], moves: Sequence[Move]) -> None:
        self._store = store
        self._spans = of_kind("txn", spans)
        self._moves = moves
        self._kept: dict[Place, Mapping[str, Any]] = {}

    def before(self) -> None:
        """Set the reviews aside. Call this before the first change."""
        places = [move.restored.place for move in self._moves]
        places = places or [table.place for span in self._spans for table in all_tables(self._store.scan, span)]

        def keep(txn: Transaction) -> None:
            for place in places:
                values = txn.batch_get([place.catalog_key, place.description_key])
                if not is_inferred(values.get(place.catalog_key)):
                    continue
                # A program with only managed tables never imports the inference.
                from pytikv.model.inferred.catalog.restored_reviews import set_aside

                self._kept[place], changes = set_aside(place, values)
                # Only the restore of a table leaves its catalog row in place until the end.
                if self._moves:
                    write_all(txn, changes)

        if places:
            patiently(lambda: self._store.txn.run(keep, **write_options()))

    def after(self) -> None:
        """Add the reviews to the restored descriptions.

        Call this only after the run has removed its marker, because its last check must find exactly the backup's data.
        """

        def add(txn: Transaction) -> None:
            from pytikv.model.inferred.catalog.restored_reviews import with_reviews

            for place, releases in self._kept.items():
                if releases and (description := txn.get(place.description_key)) is not None:
                    txn.put(place.description_key, with_reviews(place, description, releases))

        if any(self._kept.values()):
            patiently(lambda: self._store.txn.run(add, **write_options()))
