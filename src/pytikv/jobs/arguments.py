"""Checks of the arguments that all jobs take. Importing this does not import the engine."""

from __future__ import annotations

import math
from concurrent.futures import Executor
from typing import Final

from pytikv.errors import InvalidArgument, WrongType

MAX_JOBS: Final = 64


def check_executor(executor: object) -> Executor | None:
    """Return `executor`. Raises WrongType unless it is an Executor or None."""
    if executor is None or isinstance(executor, Executor):
        return executor
    advice = ": pass client.get_executor()" if hasattr(executor, "get_executor") else ""
    raise WrongType(f"executor must be a concurrent.futures.Executor, not {type(executor).__name__}{advice}")


def check_rate(rate: object, unit: str) -> float | None:
    """Return a limit in units per second, or None. Raises WrongType, InvalidArgument."""
    if rate is None:
        return None
    if isinstance(rate, bool) or not isinstance(rate, int | float):
        raise WrongType(f"rate must be a number of {unit} per second, not {type(rate).__name__}")
    if not 1 <= rate < math.inf:
        raise InvalidArgument(f"rate must be at least 1 {unit.removesuffix('s')} per second, not {rate}")
    return rate
