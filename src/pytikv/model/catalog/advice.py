"""The advice for a table without migrations whose class has changed. No I/O."""

from __future__ import annotations

from pytikv.model.records.fields import kind_of


def migrations_or(other: str, cls: type) -> str:
    """Return a clause that advises migrations, and then the `other` way. Protobuf tables have only that one."""
    if kind_of(cls) == "protobuf":
        return other
    return (
        "give the table migrations: run pytikv schema make, apply and finish with its deployed class, and again with "
        f"the new one. Without migrations, {other}"
    )
