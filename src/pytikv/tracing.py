"""Traces with OpenTelemetry. Needs the extra ``tracing``, and an OpenTelemetry SDK with an exporter.

    pytikv.tracing.enable()                  # for the global tracer provider; the same as connect(..., tracing=True)
    pytikv.tracing.enable(provider)

Each call of a client is a span, and its requests are child spans. All clients of the process are traced.
"""

from pytikv.observe.tracing import Tracing, disable, enable

__all__ = ["Tracing", "disable", "enable"]
