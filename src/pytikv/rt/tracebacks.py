"""Keeps exceptions from forming reference cycles.

An exception references the frames that it has passed, and these reference their variables. If one of the variables
leads back to the exception, all of them, with pages and values, stay in memory until the cycle collector runs.
"""

import copy


def to_keep[E: BaseException](error: E) -> E:
    """Return a caught exception without its traceback and those of its causes, so that it can be kept as a value."""
    left: list[BaseException | None] = [error]
    while left:
        one = left.pop()
        if one is not None and (one is error or one.__traceback__ is not None):
            one.__traceback__ = None
            left += [other for other in (one.__cause__, one.__context__) if other is not error]
    return error


def bare_copy[E: BaseException](original: E) -> E:
    """Return a copy of an exception without its traceback, cause and context."""
    error = copy.copy(original)
    # Once Dask or another user of tblib is imported, `copy` preserves all three.
    error.__traceback__ = None
    error.__cause__ = None
    error.__context__ = None
    error.__suppress_context__ = False
    return error


def to_raise[E: BaseException](kept: E) -> E:
    """Return a copy of a kept exception, which can be raised in a frame that references the original."""
    error = bare_copy(kept)
    error.__cause__ = kept.__cause__
    return error
