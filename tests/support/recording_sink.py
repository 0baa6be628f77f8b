"""A telemetry sink that records all calls and their steps."""

from collections.abc import Iterator

import pytest

from pytikv.observe import telemetry
from pytikv.observe.telemetry import CallRecord, CallStep, Sink


class RecordingSink(Sink):
    """Records all events."""

    def __init__(self) -> None:
        self.begun: list[CallRecord] = []
        self.steps: list[tuple[CallRecord, CallStep]] = []
        self.ended: list[CallRecord] = []
        self.errors: list[str] = []
        """The errors at the end of calls, as text. An exception object would keep the caller's objects alive."""

    def on_begin(self, record: CallRecord) -> None:
        self.begun.append(record)

    def on_step(self, record: CallRecord, step: CallStep) -> None:
        self.steps.append((record, step))

    def on_end(self, record: CallRecord) -> None:
        self.ended.append(record)
        self.errors += [type(record.error).__name__] if record.error is not None else []

    def methods(self) -> list[str]:
        return [record.method for record in self.ended]

    def clear(self) -> None:
        self.begun.clear()
        self.steps.clear()
        self.ended.clear()


@pytest.fixture
def recorder() -> Iterator[RecordingSink]:
    """Install a sink during the test."""
    recorder = RecordingSink()
    telemetry.install(recorder)
    yield recorder
    telemetry.remove(recorder)
    assert telemetry.sinks() == ()
