"""Spans that a real OpenTelemetry collector receives.

`make interop` builds the collector with Go, which takes minutes the first time. Without it, the test is skipped.
"""

from __future__ import annotations

import sys

import pytest

from pytikv.testing.server import ServerProcess
from tests.support.paths import ROOT

INTEROP = ROOT / "interop"


@pytest.mark.process
@pytest.mark.skipif(
    not (INTEROP / "bin" / "otel").exists(), reason="the collector is not built: `make interop` does it"
)
def test_a_collector_gets_calls_with_their_children(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(INTEROP))
    import collector

    with ServerProcess() as server:
        result = collector.traces(server.url.removeprefix("tikv://"))
    for name in ("collector", "programs", "results", "peers"):
        sys.modules.pop(name, None)
    if result.skipped:
        pytest.skip(result.skipped)
    assert result.failures == []
    assert result.passed == 5
