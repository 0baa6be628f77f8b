"""An exporter without a collector."""

import logging
import threading

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult

import pytikv
from pytikv.observe import tracing


class StuckExporter(SpanExporter):
    """Waits for a collector that does not respond."""

    def __init__(self) -> None:
        self.is_waiting, self.gives_up = threading.Event(), threading.Event()

    def export(self, spans: object) -> SpanExportResult:
        self.is_waiting.set()
        self.gives_up.wait(60)
        self.gives_up.set()
        return SpanExportResult.FAILURE


def test_an_exporter_without_a_collector_does_not_delay_calls(caplog: pytest.LogCaptureFixture) -> None:
    provider, exporter = TracerProvider(), StuckExporter()
    provider.add_span_processor(BatchSpanProcessor(exporter, max_queue_size=8, max_export_batch_size=1))
    try:
        with (
            caplog.at_level(logging.CRITICAL),
            tracing.enable(provider),
            pytikv.RawClient.connect("embedded://:memory:") as client,
        ):
            # This is more than the processor's queue holds.
            for number in range(20):
                client.put(b"k%d" % number, b"v")
                assert exporter.is_waiting.wait(60)
            assert client.get(b"k19") == b"v"
        assert not exporter.gives_up.is_set()
    finally:
        exporter.gives_up.set()
        provider.shutdown()
