"""The advice for a table without migrations whose class has changed. No I/O."""

from __future__ import annotations

from typing import Final

CONVERT_ROWS: Final = (
    "move upgrade= from the table to the CreateTable that pytikv schema make initial writes, and run pytikv schema "
    "apply --stopped"
)


def migrations_or(other: str, *, is_admitted: bool = False) -> str:
    """Return a clause that advises migrations, and then the `other` way.

    `is_admitted`: the class may have written rows, so only a file that is made from it can adopt the table.
    """
    classes = "its deployed class, and again with the new one"
    if is_admitted:
        classes = "this class, plus any fields that it has lost"
    migrate = f"give the table migrations: run pytikv schema make, apply and finish with {classes}"
    return f"{migrate}. Without migrations, {other}"
