"""Validate the arguments that all jobs take. Importing this module does not import the engine."""

import math
import re
from concurrent.futures import Executor
from typing import Final

from pytikv.errors import InvalidArgument, WrongType

MAX_JOBS: Final = 64
_NAME: Final = re.compile(r"[\w.-]{1,100}")
"""A valid name for a user's job. It has no colon, so it cannot clash with the names that pytikv gives to jobs."""


def check_name(name: object, once: object = False) -> None:
    """Raise WrongType or InvalidArgument unless `name` is None or a valid job name. `once` requires a name."""
    if not isinstance(once, bool):
        raise WrongType(f"once must be True or False, not {type(once).__name__}")
    if once and name is None:
        raise InvalidArgument("once=True needs a name, so that later calls can tell that the job has already run")
    if name is not None and not isinstance(name, str):
        raise WrongType(f"name must be a string, not {type(name).__name__}")
    if name is not None and not _NAME.fullmatch(name):
        raise InvalidArgument(f"{name!r} is not a valid name for a job: use 1 to 100 letters, digits, _, - or .")


def check_executor(executor: object) -> Executor | None:
    """Return `executor`. Raises WrongType unless it is an Executor or None."""
    if executor is None or isinstance(executor, Executor):
        return executor
    advice = ": pass client.get_executor()" if hasattr(executor, "get_executor") else ""
    raise WrongType(f"executor must be a concurrent.futures.Executor, not {type(executor).__name__}{advice}")


def check_rate(rate: object, unit: str) -> float | None:
    """Return `rate`, which must be None or at least one `unit` per second. Raises WrongType, InvalidArgument."""
    if rate is None:
        return None
    if isinstance(rate, bool) or not isinstance(rate, int | float):
        raise WrongType(f"rate must be a number of {unit} per second, not {type(rate).__name__}")
    if not 1 <= rate < math.inf:
        raise InvalidArgument(f"rate must be at least 1 {unit.removesuffix('s')} per second, not {rate}")
    return rate
