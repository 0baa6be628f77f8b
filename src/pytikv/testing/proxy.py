"""`FaultProxy`: a TCP proxy that injects faults into connections. Local clusters use it too, so it is in `rt`."""

from pytikv.rt.fault_proxy import Direction, FaultProxy

__all__ = ["Direction", "FaultProxy"]
