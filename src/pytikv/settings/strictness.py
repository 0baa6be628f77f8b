"""The checks that `strict=False` turns from errors into warnings. No I/O.

A *hazard* is a situation that usually gives wrong data, but that a correct program can cause too. The code that
notices one builds the error and calls `report`. All other checks raise their errors directly, and nothing else depends
on `strict`. `make generate` lists the hazards in the configuration reference.

A table is declared without a client, so a hazard of a declaration is reported when a client first uses the table.
"""

import enum
import warnings

from pytikv.introspection.frames import level_of_program


@enum.unique
class Hazard(enum.Enum):
    """The checks under `strict`. Each value has what the check finds, and a correct program that triggers it."""

    READ_BESIDE_TRANSACTION = (
        "`db.get`, or a read of a table or a counter, uses the client inside a transaction's block.",
        "A helper reads settings that need not be consistent with the transaction.",
    )
    WRITE_BESIDE_TRANSACTION = (
        "`db.put`, `db.delete`, or a write of a table or a counter uses the client inside a transaction's block.",
        "A helper writes an audit row that must survive a rollback.",
    )
    REUSED_ITERATOR = (
        "A retry gets an iterator or a file from which the failed attempt may have read.",
        "A generator only gives new ids, or the function rewinds the file.",
    )
    STALE_WRITE = (
        "A task writes a key that another task of the same transaction has changed since the first one read it.",
        "Both tasks set the same flag, or the last write is meant to win.",
    )
    SHADOWED_KEYWORD = (
        "`run` takes a keyword as its option, while its function's parameter of that name gets only its default.",
        "`priority=` is meant for the transaction, and the function's default is right.",
    )
    UNSENT_BATCH = (
        "A client is closed while a batch writer outside a `with` block has items that it has not sent.",
        "The program has given up the batch after an error.",
    )
    SWAPPED_BOUNDS = (
        "The start of a reverse scan is above its end.",
        "The bounds are computed, and may describe an empty range.",
    )
    TABLE_IN_DELETED_RANGE = (
        "`delete_range` or `delete_prefix` of a transaction would delete a key of a declared table.",
        "A program removes the prefix of a tenant, with all the tables under it.",
    )
    EXPIRE_AFTER_INCREMENT = (
        "`expire`, or an `increment` by 0 with `ttl`, follows this client's `increment` that left no expiry.",
        "No other client increments the key.",
    )
    IGNORED_DECLARATION = (
        "A class declares a constraint that its table does not enforce.",
        "A SQLModel class has a foreign key to a table in another database.",
    )
    CONTRADICTED_SCHEMA = (
        "A class with all fields of an automatic schema lacks its `expires` or `on_delete`, or adds `compress`.",
        "A script shares the application's class, but declares its table without the rules.",
    )
    WRONG_ENTRY = (
        "An index entry does not match its row, so queries may miss rows.",
        "A service must keep answering until `check(repair=True)` has run.",
    )
    CHANGED_BY_VALIDATOR = (
        "A validator changes the key or the index entries of a stored row, so queries may miss it.",
        "A service must keep answering until the backfill has stored the changed values.",
    )
    UNTYPED_ORDER = (
        "A query is ordered by a field of the type `Any` in a key or an index, where numbers sort by type.",
        "All values of the field have the same type.",
    )
    SHARED_TEXT_KEYS = (
        "`check` finds that the indexes of two tables have the same text keys.",
        "One of the tables was moved to another prefix, and `check` must now repair the other.",
    )
    UNFINISHED_RESTORE = (
        "`connect` finds that a restore or the first copy of the whole keyspace is unfinished.",
        "A program opens the client with which it continues or inspects the restore.",
    )

    def __init__(self, finding: str, correct_use: str) -> None:
        self.finding = finding
        self.correct_use = correct_use


def report(
    hazard: Hazard,
    error: BaseException,
    *,
    strict: bool,
    text: str | None = None,
    category: type[Warning] = UserWarning,
) -> None:
    """Raise `error` if `strict` is True. Otherwise give a warning at the caller's line, and return.

    The error must say what happened to the write, and what to do instead. `text` is the warning, if the error's message
    does not fit a call that continues. `hazard` ensures that the reference lists the check.
    """
    if strict:
        raise error
    warnings.warn(str(error) if text is None else text, category, stacklevel=level_of_program())


def warn_caller(text: str, category: type[Warning] = UserWarning) -> None:
    """Give a warning at the line of the application that has called pytikv."""
    warnings.warn(text, category, stacklevel=level_of_program())
