"""Fixtures that collect the metrics and the spans of a test."""

from collections.abc import Iterator

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from prometheus_client import CollectorRegistry

from pytikv.observe import metrics, telemetry, tracing


@pytest.fixture
def registry() -> Iterator[CollectorRegistry]:
    """Return a registry, with the metrics installed during the test."""
    registry = CollectorRegistry()
    metrics.install(registry)
    yield registry
    metrics.uninstall(registry)
    assert telemetry.sinks() == ()


EMBEDDED = "embedded://:memory:"


@pytest.fixture
def provider() -> Iterator[TracerProvider]:
    found = TracerProvider()
    yield found
    found.shutdown()


@pytest.fixture
def exporter(provider: TracerProvider) -> Iterator[InMemorySpanExporter]:
    found = InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(found))
    with tracing.enable(provider):
        yield found
    assert telemetry.sinks() == ()
