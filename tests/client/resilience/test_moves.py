"""A store restarts at another address, like a pod. Calls succeed as soon as PD knows the address."""

import pytest

from tests.simulation.overload import LoadRun, errors_of

CRASHED_AT = 3.0
PATIENT = {"timeout": 20.0}
LONGEST_WAIT_S = 2.2
"""The longest pause between two attempts of a call, plus the attempt itself."""


@pytest.mark.parametrize("down_s", [0.2, 4.0])
def test_a_store_that_moves_is_found_immediately(down_s: float) -> None:
    async def script(run: LoadRun) -> None:
        await run.until(CRASHED_AT)
        run.fleet.crash(1)
        await run.until(CRASHED_AT + down_s)
        run.fleet.move(1, "new-host")

    run = LoadRun(1, clients=1, per_second=10, seconds=10, regions=(b"a",), options=PATIENT).play(script)
    assert errors_of(run.answers) == {}
    late = [answer.began + answer.seconds for answer in run.answers if answer.seconds > 0.1]
    assert late
    assert max(late) < CRASHED_AT + down_s + LONGEST_WAIT_S


def test_a_lost_machine_costs_one_timeout() -> None:
    """The old address never refuses a connection. The first call that times out finds the new address for all calls."""

    async def script(run: LoadRun) -> None:
        await run.until(CRASHED_AT)
        run.fleet.crash(1, silent=True)
        run.fleet.move(1, "new-host")

    options = {**PATIENT, "rpc_timeout": 3.0}
    run = LoadRun(1, clients=1, per_second=10, seconds=10, regions=(b"a",), options=options).play(script)
    assert errors_of(run.answers) == {}
    late = [answer.began + answer.seconds for answer in run.answers if answer.seconds > 0.1]
    assert len(late) > 20
    assert max(late) < CRASHED_AT + 3.0 + 0.5
