"""Asks PD to move the peers of a region to other stores, for large commits and for administration."""

from __future__ import annotations

from typing import Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.errors import ServerError

CHECK_EVERY_S: Final = 0.1
UNREPORTED_S: Final = 2.0
"""How long PD may not know a new region: until its leader is elected and has reported the region."""
_UNKNOWN_REGION: Final = ("not found", "empty region")
"""PD's texts for a region that it does not know. Up to 7.5 it drops the id, and then complains of an empty list."""


async def scatter_one(backend: TxnBackend, region_id: int, deadline: float, patient_until: float | None = None) -> bool:
    """Ask PD to spread a region, which may be new. Return False if PD declines. Raises ServerError."""
    rt = backend.rt
    end = min(deadline, rt.now() + UNREPORTED_S if patient_until is None else patient_until)
    while True:
        try:
            return await backend.scatter_region(region_id, deadline)
        except ServerError as error:
            if not any(text in str(error) for text in _UNKNOWN_REGION):
                raise
            if rt.now() + CHECK_EVERY_S >= end:
                raise ServerError("not found by PD") from error
        await rt.sleep(CHECK_EVERY_S)
