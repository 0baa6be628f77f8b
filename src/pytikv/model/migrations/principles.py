"""The principles from which the refusals of migrations follow, and the layout of those errors. No I/O.

The reference of migrations explains each principle under the same name.
"""

import enum
from typing import Final

from pytikv.model.errors import SchemaError

UNLESS_STOPPED: Final = "It does not apply if you stop all processes and use --stopped (stopped=True)."
UNLESS_RESET: Final = "A development database starts over when you drop all its tables."
APPLY_STOPPED: Final = "Stop all processes that use the tables, and run apply with --stopped (stopped=True)"


class Principle(enum.Enum):
    """A principle that migrations must follow. Each value is its name and its statement, which errors quote."""

    BOTH_RELEASES = "Both releases work", "until finish, the old and the new release must both be able to use all rows"
    FINISH_FIRST = "Finish first", "a migration waits for the unfinished steps that it depends on"
    DROP_LAST = "Drop last", "data is deleted only when nothing can still need it"
    ONE_HISTORY = "One history", "a table's migrations must agree with what has already happened in the database"

    def cite(self, message: str) -> str:
        """Return a message with a last line that states this principle."""
        name, statement = self.value
        return f'{message.rstrip(".")}.\nPrinciple "{name}": {statement}.'

    def explain(self, problem: str, action: str, exemption: str = "") -> str:
        """Return a message of three lines: the problem, the action, and this principle with its `exemption`."""
        return " ".join(filter(None, [self.cite(f"{problem}.\n{action}"), exemption]))

    def refusal(self, problem: str, action: str, exemption: str = "") -> SchemaError:
        """Return a SchemaError that states the `problem`, the `action` to take, this principle and its `exemption`."""
        return SchemaError(self.explain(problem, action, exemption))
