"""Builds the settings of a resource group."""

from pytikv.proto import resource_manager_pb2 as rmpb


def settings(name: str, fill_rate: int, burst: int = 0) -> rmpb.ResourceGroup:
    group = rmpb.ResourceGroup(name=name, mode=rmpb.RUMode, priority=8)
    group.r_u_settings.r_u.settings.fill_rate = fill_rate
    group.r_u_settings.r_u.settings.burst_limit = burst
    return group
