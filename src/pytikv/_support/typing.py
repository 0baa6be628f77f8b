"""Features of type checkers that Python 3.11 lacks. The checkers bring `typing_extensions`, so pytikv need not."""

from typing import TYPE_CHECKING

__all__ = ["deprecated"]

if TYPE_CHECKING:
    from typing_extensions import deprecated
else:

    def deprecated(message):
        """Mark a function or class for editors and type checkers. Unlike `warnings.deprecated`, this never warns."""

        def mark(earlier):
            earlier.__deprecated__ = message
            return earlier

        return mark
