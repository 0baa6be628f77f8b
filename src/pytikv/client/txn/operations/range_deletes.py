"""`delete_range` of a transaction. TiKV has no transactional range delete, so each key is scanned and deleted.

The caller holds the transaction's token (`state.lifecycle`).
"""

from collections.abc import Sequence

from pytikv.client.pages import Pages
from pytikv.client.txn.operations.writes import TransactionWrites
from pytikv.errors import InvalidArgument, TransactionTooLarge
from pytikv.observe.key_owners import table_among
from pytikv.settings.strictness import Hazard, report


async def delete_scanned(pages: Pages, writes: TransactionWrites, max_txn_bytes: int) -> None:
    """Delete all keys of a forward scan, or none if one is refused."""
    keys: list[bytes] = []
    size = 0
    while page := await pages.next_page():
        found = [key for key, _ in page]
        keys += found
        size += sum(map(len, found))
        # The range may be far larger than the memory, so the scan ends as soon as the deletes cannot fit.
        if size > max_txn_bytes:
            raise _too_large(max_txn_bytes)
    _protect_tables(keys, strict=writes.backend.config.strict)
    try:
        await writes.write_all(dict.fromkeys(keys))
    except TransactionTooLarge as error:
        raise _too_large(max_txn_bytes) from error


def _protect_tables(keys: Sequence[bytes], *, strict: bool) -> None:
    table = table_among(keys)
    if table is None:
        return
    text = f"the range has keys of table {table!r}, and a range delete ignores the table's indexes and constraints"
    error = InvalidArgument(
        f"{text}. Nothing was deleted: delete rows through the table, and give your own keys a prefix that is not the "
        "name of a table. With strict=False, this is a warning"
    )
    report(Hazard.TABLE_IN_DELETED_RANGE, error, strict=strict, text=text)


def _too_large(max_txn_bytes: int) -> TransactionTooLarge:
    return TransactionTooLarge(
        f"with the keys of this range, the transaction would hold more than the option max_txn_bytes={max_txn_bytes}. "
        "Nothing was deleted: use several transactions, each of which deletes a limited number of keys and "
        "continues after the last key of the one before"
    )
