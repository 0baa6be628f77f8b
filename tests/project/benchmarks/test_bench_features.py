"""The benchmarks of all features and of the embedded store beside SQLite run each of their cases."""

import pytest

from tests.project.benchmarks.running import benchmark_module, printed_rows

__all__ = ["benchmark_module"]

pytestmark = [pytest.mark.long, pytest.mark.sim]


@pytest.mark.parametrize(
    ("store", "interface", "kind"),
    [("embedded", "blocking", "wide"), ("served", "asyncio", "long_keys"), ("embedded", "command", "narrow")],
)
def test_each_case_is_printed_beside_its_floor(benchmark_module, capsys, store, interface, kind):
    choice = ["--store", store, "--interface", interface, "--input", kind]
    benchmark_module("every_feature").main(["--quick", "--no-warm-up", "--times", "1", *choice])
    cases = benchmark_module("features.commands" if interface == "command" else "features.calls").CASES
    rows = printed_rows(capsys)
    assert [name.rpartition(": ")[0] for name in rows] == [case.name for case in cases]
    assert all(row["floor"] and float(row["ratio"]) >= 0 for row in rows.values())


def test_each_call_is_printed_beside_the_orm(benchmark_module, capsys):
    benchmark_module("beside_sqlite").main(["--rows=40", "--rounds=1"])
    assert [float(row["ratio"]) >= 0 for row in printed_rows(capsys).values()] == [True] * 9
