"""Observability of clients: metrics, traces, logs and profiles. The core needs no exporter.

The request path reports to `telemetry`, which passes calls on to exporters (sinks).
"""

from __future__ import annotations

from pytikv._lazy import LazyNames

__getattr__ = LazyNames(globals(), {}, ("metrics", "profile", "telemetry", "tracing")).get
