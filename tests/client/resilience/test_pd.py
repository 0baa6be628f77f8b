"""PD is slow or silent: calls to known regions continue normally, others end by their deadline, and all recover."""

import contextlib
from collections.abc import Callable
from typing import Any

import pytest

from pytikv.errors import TikvError
from tests.simulation.fleet import Fleet
from tests.simulation.overload import LoadRun, between, errors_of, percentile
from tests.support.load_runs import within

TIMEOUT_S = 1.0
BROWN_AT, HEALED_AT, END = 2.0, 8.0, 16.0


def slow(fleet: Fleet) -> None:
    fleet.pd_trouble.delay_seconds = 5.0


def silent(fleet: Fleet) -> None:
    fleet.pd_trouble.is_silent = True


def refusing(fleet: Fleet) -> None:
    fleet.pd_refuses = True


def brown_out(fault: Callable[[Fleet], None], **options: Any) -> tuple[LoadRun, list[tuple[float, str]], LoadRun]:
    """Use region 1, which is cached, and read keys of region 2 during the fault. Return the run and these calls."""
    found: list[tuple[float, str]] = []

    async def ask(run: LoadRun) -> None:
        began, error = run.now, ""
        try:
            await run.clients["client-0"].get(b"j1")
        except TikvError as failure:
            error = type(failure).__name__
        found.append((run.now - began, error))

    async def script(run: LoadRun) -> None:
        await run.until(BROWN_AT)
        fault(run.fleet)
        while run.now < HEALED_AT - TIMEOUT_S:
            await within(run, "client-0", ask(run))
            await run.until(run.now + 0.05)
        await run.until(HEALED_AT)
        run.fleet.heal()
        await run.until(END - 4)
        await within(run, "client-0", ask(run))

    options = {"timeout": TIMEOUT_S, "rpc_timeout": TIMEOUT_S, "pd_timeout": 0.5, **options}
    run = LoadRun(1, clients=2, per_second=20, seconds=END, regions=(b"a",), options=options)
    calm = LoadRun(1, clients=2, per_second=20, seconds=END, regions=(b"a",), options=options).play()
    return run.play(script), found, calm


@pytest.mark.long
@pytest.mark.parametrize("fault", [slow, silent, refusing])
def test_calls_to_known_regions_continue(fault: Callable[[Fleet], None]) -> None:
    run, found, calm = brown_out(fault)
    assert errors_of(run.answers) == {}
    during = between(run.answers, BROWN_AT, HEALED_AT)
    usual = between(calm.answers, BROWN_AT, HEALED_AT)
    assert percentile(during, 0.99) == pytest.approx(percentile(usual, 0.99), abs=0.001)
    *unknown, last = found
    assert len(unknown) >= 4
    assert all(error for _, error in unknown)
    assert max(seconds for seconds, _ in unknown) <= TIMEOUT_S + 0.001
    assert last[1] == ""
    assert last[0] < 0.05


@pytest.mark.long
@pytest.mark.parametrize("fault", [slow, silent, refusing])
def test_pds_breaker_fails_fast_and_closes_again(fault: Callable[[Fleet], None]) -> None:
    run, found, _ = brown_out(fault, breaker={"min_calls": 4, "open_s": 1.0, "open_cap_s": 2.0})
    *unknown, last = found
    refused = sorted(seconds for seconds, error in unknown if error == "CircuitOpen")
    assert len(refused) > 0.8 * len(unknown)
    # The other calls were already waiting when the breaker opened.
    assert refused[len(refused) * 9 // 10] < 0.001
    assert errors_of(run.answers) == {}
    assert last[1] == ""


def test_pds_breaker_opens_although_the_calls_share_a_request() -> None:
    """With its defaults: many calls need the same region, and PD is silent."""
    errors: list[str] = []

    async def ask(run: LoadRun) -> None:
        try:
            await run.clients["client-0"].get(b"j1")
        except TikvError as failure:
            errors.append(type(failure).__name__)

    async def script(run: LoadRun) -> None:
        await run.until(BROWN_AT)
        silent(run.fleet)
        for _ in range(300):
            run.world.process("client-0").spawn(ask(run), name="ask")
            await run.until(run.now + 0.02)

    LoadRun(1, clients=1, per_second=20, seconds=9.0, regions=(b"a",), options={"timeout": 1.0, "breaker": True}).play(
        script
    )
    assert errors.count("CircuitOpen") > 150


@pytest.mark.long
@pytest.mark.parametrize("outage_s", [12.0, 21.0, 30.0])
def test_calls_succeed_soon_after_a_long_outage_of_pd(outage_s: float) -> None:
    served_at: list[float] = []

    async def ask(run: LoadRun) -> None:
        with contextlib.suppress(TikvError):
            await run.clients["client-0"].get(b"j1")
            served_at.append(run.now)

    async def script(run: LoadRun) -> None:
        await run.until(BROWN_AT)
        refusing(run.fleet)
        while not served_at:
            if run.now >= BROWN_AT + outage_s:
                run.fleet.heal()
            run.world.process("client-0").spawn(ask(run), name="ask")
            await run.until(run.now + 0.1)

    options = {"timeout": 1.0, "breaker": {"min_calls": 4}}
    LoadRun(1, clients=1, per_second=1, seconds=outage_s + 16, regions=(b"a",), options=options).play(script)
    assert 0 <= served_at[0] - BROWN_AT - outage_s < 3.0
