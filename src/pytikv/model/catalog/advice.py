"""The advice for a table without migrations whose class has changed. No I/O."""

from __future__ import annotations

from pytikv.model.records.fields import kind_of


def migrations_or(other: str, cls: type, *, is_admitted: bool = False) -> str:
    """Return a clause that advises migrations, and then the `other` way. Protobuf tables have only that one.

    `is_admitted`: the class may have written rows, so only a file that is made from it can adopt the table.
    """
    if kind_of(cls) == "protobuf":
        return other
    classes = "its deployed class, and again with the new one"
    if is_admitted:
        classes = "this class, plus any fields that it has lost"
    migrate = f"give the table migrations: run pytikv schema make, apply and finish with {classes}"
    return f"{migrate}. Without migrations, {other}"
