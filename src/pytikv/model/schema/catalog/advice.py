"""Parts of error messages that tell the user how to put a table under migrations. No I/O."""

from typing import Final

ADOPT: Final = "pytikv schema make initial --from-store, then schema apply and schema finish"
"""The commands that give a table its first migration."""

ADOPT_AND_CHANGE: Final = f"run {ADOPT}. After that, schema make NAME writes the migration for the change"

CONVERT_ROWS: Final = (
    "move upgrade= from the table to the CreateTable that pytikv schema make initial writes, and run pytikv schema "
    "apply --stopped"
)
