"""Both checkers report each earlier form. An ignore comment that a checker does not need fails `make type`."""

from pytikv import AsyncTransactionClient, TransactionClient, model
from pytikv.model import patterns

from .declared import users


def earlier(db: TransactionClient, other: AsyncTransactionClient) -> None:
    users.query(db)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    users.query(other)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    users.explain()  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    users.first(db)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    users.count(db)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    users.page(db, limit=1)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    users.arrow(db)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    users.update_where(db, {})  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    users.delete_where(db)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    model.Prefix("a")  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    model.Not(1)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    db.attempts()  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    other.attempts()  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    patterns.optimistic(db, str)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    patterns.pessimistic(db, str)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
    patterns.Adaptive(db)  # type: ignore[deprecated]  # pyright: ignore[reportDeprecated]
