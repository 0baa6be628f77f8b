"""What a migration leaves in place of the catalog row of a dropped table. No I/O.

Without it, a forgotten program would find the table empty, and create it again. It is no catalog row, so searches for
tables pass over it.
"""

from __future__ import annotations

from typing import Final

from pytikv.model.errors import SchemaError

TOMBSTONE: Final = b'{"dropped": true}'


def dropped_table(name: str) -> SchemaError:
    """Return the error for any use of such a table."""
    return SchemaError(
        f"table {name!r} was dropped by a migration. To use its name again, create it with another migration, or free "
        f"the name with pytikv table drop {name} --tables MODULE"
    )
