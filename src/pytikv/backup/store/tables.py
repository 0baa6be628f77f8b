"""Writes the keys of a restored table that lie outside the run's spans: its sequences and its catalog row."""

import time
from collections.abc import Sequence
from functools import partial
from itertools import islice

from pytikv.backup.format.parts import BLOCK_PAIRS
from pytikv.backup.plan.table_search import Scan
from pytikv.backup.plan.tables import Move, sequences_of
from pytikv.backup.store.references import References
from pytikv.backup.store.stores import write_all
from pytikv.backup.store.writer import Writer
from pytikv.client.pages import Pair
from pytikv.client.txn.blocking.client import Transaction
from pytikv.model.schema.catalog import leases
from pytikv.model.upkeep.footprint import later_sequence


def raise_sequences(writer: Writer, moves: Sequence[Move], scan: Scan) -> None:
    """Advance each sequence in the target to at least its value in the backup, so that no restored id is reused."""

    def raise_to(pairs: list[Pair], txn: Transaction) -> None:
        present = txn.batch_get([key for key, _ in pairs])
        for key, value in pairs:
            if later_sequence(present.get(key), value) != present.get(key):
                txn.put(key, value)

    for span in sequences_of(moves):
        saved = scan(span)
        while pairs := list(islice(saved, BLOCK_PAIRS)):
            writer.transact(partial(raise_to, pairs))


def write_catalogs(writer: Writer, moves: Sequence[Move], references: References) -> list[Pair]:
    """Write the catalog rows of the restored tables, and return them.

    They are outside the run's spans, because an application that only reads an empty table may write its catalog row.
    """
    wanted = {move.restored.place.catalog_key: move.restored.catalog for move in moves}

    def write(txn: Transaction) -> bool:
        present = txn.batch_get(list(wanted))
        write_all(txn, wanted)
        references.with_catalogs(txn)
        return any(value != wanted[key] for key, value in present.items())

    if not wanted:
        return []
    if writer.transact(write):
        # Applications may still write according to the old catalog row, and the final check must see those writes.
        wait_for_catalog_leases()
    return [(key, value) for key, value in wanted.items() if value is not None]


def wait_for_catalog_leases() -> None:
    """Sleep until every application's cached catalog row has expired."""
    time.sleep(leases.LEASE_S)
