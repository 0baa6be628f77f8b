"""Observability of clients: metrics, traces, logs and profiles. The core needs no exporter.

The request path reports to `telemetry`, which passes calls on to exporters (sinks).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytikv._support.lazy import LazyNames

if TYPE_CHECKING:
    from pytikv.observe import metrics as metrics
    from pytikv.observe import profile as profile
    from pytikv.observe import telemetry as telemetry
    from pytikv.observe import tracing as tracing

# A type checker that saw `__getattr__` would accept every misspelt name.
if not TYPE_CHECKING:
    __getattr__ = LazyNames(globals(), {}, ("metrics", "profile", "telemetry", "tracing")).get
