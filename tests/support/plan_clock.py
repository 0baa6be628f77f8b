"""The clock that times competing access paths in tests. `conftest.py` installs it for each test.

A response that is 5 ms late changes which path a query starts with. So this clock stands still, except in a simulation.
To test slow responses, use `tests.support.round_trips.simulate` and let an interceptor sleep.
"""

from collections.abc import Callable

import pytest

from pytikv.model.queries.running import plan_race
from pytikv.rt.interface import Runtime
from pytikv.testing.sim import SimRuntime


def install(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(plan_race, "_clock_of", _clock_of)


def _clock_of(rt: Runtime) -> Callable[[], float]:
    return rt.now if isinstance(rt, SimRuntime) else lambda: 0.0
