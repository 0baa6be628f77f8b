"""The arguments of `run`, whose keywords are options and never reach the function. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from inspect import CO_VARKEYWORDS, signature
from types import MethodType
from typing import Final, TypeVar, cast

from pytikv.errors import WrongType

F = TypeVar("F", bound=Callable[..., object])

NOT_GIVEN: Final = cast("None", ...)
"""The default of `attempts` in `run`. It means None, but a None in the call may be meant for a field."""


class TakesFields:
    """A table: its methods with `**keywords` take the names of its fields."""

    def _field_names(self) -> Collection[str]:
        """Return the names of the fields. Tables override this method, because the client cannot import them."""
        raise NotImplementedError


def shows_none(run: F) -> F:
    """Let `help` and `inspect` show the default NOT_GIVEN as None."""
    declared = signature(run)
    shown = [one.replace(default=None) if one.default is NOT_GIVEN else one for one in declared.parameters.values()]
    vars(run)["__signature__"] = declared.replace(parameters=shown)
    return run


def refuse_fields_as_options(fn: object, options: Iterable[str], **named: object) -> None:
    """Raise WrongType if a keyword of `run` may be meant for a table's method, as in `run(jobs.update, 1, attempts=3)`.

    `run` would take it as its own option, and the call would change nothing. None in `named` is the default, so it
    counts only for `update`, which is of no use in `run` otherwise.
    """
    if not isinstance(fn, MethodType) or not isinstance(table := fn.__self__, TakesFields):
        return
    if not fn.__code__.co_flags & CO_VARKEYWORDS:
        return
    given = [name for name, value in named.items() if value is not NOT_GIVEN]
    for name in [*options, *(name for name in given if named[name] is not None or fn.__name__ == "update")]:
        if name in table._field_names():
            raise WrongType(
                f"{name!r} is a field of the table, but run passes no keywords to the function. For the field, call "
                f"table.{fn.__name__}(db, ..., {name}=...). For an option of run, wrap the method in a lambda"
            )
