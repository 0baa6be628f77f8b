"""Goodput under overload, with protection and without, and its chart."""

import json
import pathlib
import xml.etree.ElementTree
from dataclasses import replace
from functools import partial

import pytest

from tests.simulation import overload, simulate
from tests.simulation.overload import GUARDS, Curve, LoadRun, OverloadOptions, Point, run_point

LOADS = (0.5, 1.0, 2.0)


@pytest.fixture
def options(monkeypatch: pytest.MonkeyPatch) -> OverloadOptions:
    """All load goes to one store. Queues and limits belong to a store, so further stores would only repeat it."""
    monkeypatch.setattr(overload, "LoadRun", partial(LoadRun, regions=(b"a",)))
    return OverloadOptions(stores=1, seconds=6)


@pytest.mark.long
def test_with_protection_goodput_stays_high(options: OverloadOptions) -> None:
    curve = Curve("with guards", tuple(run_point(1, load, GUARDS, options) for load in LOADS))
    assert curve.at(2.0).goodput >= 0.9 * curve.peak  # the goal was 0.8
    # Calls are refused immediately and do not time out.
    assert set(curve.at(2.0).errors) <= {"Overloaded", "CircuitOpen"}
    assert curve.at(0.5).errors == {}
    assert curve.at(0.5).goodput == curve.at(0.5).offered
    assert curve.peak >= 0.95 * options.per_second


@pytest.mark.long
def test_without_protection_goodput_falls_to_zero(options: OverloadOptions) -> None:
    """The stores work at full capacity, but for calls that have already timed out."""
    curve = Curve("without", tuple(run_point(1, load, None, replace(options, seconds=5)) for load in (1.0, 1.25, 2.0)))
    assert curve.at(1.0).goodput >= 0.95 * options.per_second
    for load in (1.25, 2.0):
        assert curve.at(load).goodput < 0.1 * curve.peak
        assert set(curve.at(load).errors) == {"DeadlineExceeded"}
        assert curve.at(load).sent >= 0.99 * curve.at(load).offered


@pytest.mark.long
@pytest.mark.parametrize("guard", [{"adaptive_limit": True}, {"bulkhead": 4}])
def test_each_limit_alone_is_enough(guard: dict[str, object], options: OverloadOptions) -> None:
    point = run_point(2, 2.0, guard, options)
    assert point.goodput >= 0.9 * options.per_second


@pytest.mark.long
@pytest.mark.parametrize(("clients", "share"), [(1, 0.9), (16, 0.7)])
def test_the_limits_work_for_any_number_of_clients(clients: int, share: float, options: OverloadOptions) -> None:
    """Each client finds its own limit. Sixteen begin with 512 requests to each store, which executes 200 a second."""
    options = replace(options, seconds=8, clients=clients)
    assert run_point(1, 2.0, GUARDS, options).goodput >= share * options.per_second


@pytest.mark.long
def test_many_clients_recover_from_an_initial_overload(options: OverloadOptions) -> None:
    """Each of 64 clients sends at most three requests at a time, and needs some seconds to learn the limit."""
    options = replace(options, clients=64, warm_seconds=13, seconds=16)
    assert run_point(1, 2.0, GUARDS, options).goodput >= 0.8 * options.per_second


@pytest.mark.long
def test_points_are_reproducible() -> None:
    options = OverloadOptions(seconds=0.6, warm_seconds=0.2)
    first, again, other = (run_point(seed, 1.5, GUARDS, options) for seed in (5, 5, 6))
    assert first == again != other


# --- the chart ---


def curves() -> tuple[Curve, Curve]:
    """Two curves without running a simulation."""

    def point(load: float, goodput: float) -> Point:
        return Point(load, 600 * load, goodput, 600.0, 0.1, {})

    guarded = Curve("with guards", (point(1.0, 600), point(2.0, 540), point(3.0, 540)))
    return guarded, Curve("without", (point(1.0, 590), point(2.0, 10), point(3.0, 0)))


def test_chart_on_the_terminal() -> None:
    lines = overload.text_of(curves(), OverloadOptions())
    assert "within 500 ms" in lines[0]
    bars = [line.count("█") for line in lines if "█" in line or "of  1800" in line]
    assert bars[0] == 40
    assert bars[-2] == 36
    assert bars[-1] == 0
    assert lines[-1] == "At twice the capacity: 90% of the peak with guards, 2% without."


def test_chart_in_a_file(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "goodput.svg"
    overload.write_svg(curves(), OverloadOptions(), path)
    text = path.read_text()
    xml.etree.ElementTree.fromstring(text)
    for words in ("answers in time, 1/s", "deadline 500 ms", "with guards", "without", "capacity"):
        assert words in text
    assert "<script" not in text


@pytest.mark.long
def test_command(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, options: OverloadOptions) -> None:
    monkeypatch.setattr(overload, "LOADS", (1.0, 2.0))
    monkeypatch.setattr(overload, "OverloadOptions", lambda: replace(options, seconds=4))
    assert simulate.main(["--kind", "overload", "--seed", "3", "--json"]) == 0
    record = json.loads(capsys.readouterr().out)
    assert (record["seed"], record["capacity"]) == (3, 200)
    guarded, plain = record["curves"]
    assert [point["load"] for point in guarded["points"]] == [1.0, 2.0]
    assert guarded["points"][1]["goodput"] > 170 > 20 > plain["points"][1]["goodput"]


def test_command_fails_if_protection_does_not_help(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overload, "compare", lambda *_, **__: curves()[::-1])
    assert simulate.main(["--kind", "overload"]) == 1
    assert "2% of the peak with guards" in capsys.readouterr().out
