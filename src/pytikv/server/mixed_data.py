"""A warning if both raw and transactional data are written to a store of API v1.

They share one key space there, as in TiKV: a raw write can replace a transaction's value, and a raw scan returns
records of transactions. API v2 separates them.
"""

from __future__ import annotations

import logging
from typing import Final

from pytikv.server.metrics.store import StoreMetrics
from pytikv.server.storage.api_version import ApiVersion

_RAW_WRITES: Final = ("raw_put", "raw_batch_put", "raw_compare_and_swap")
_TXN_WRITES: Final = ("kv_prewrite", "kv_flush")
_log = logging.getLogger("pytikv.server")


class MixedDataWarning:
    """Logs the warning once, when the metrics contain both kinds of writes."""

    def __init__(self, api_version: ApiVersion, metrics: StoreMetrics) -> None:
        self._metrics = metrics
        # A store in v1ttl mode refuses transactions, so it cannot have mixed data.
        self._is_due = api_version is ApiVersion.V1

    def step(self) -> None:
        """Check the metrics. Call this from time to time."""
        if self._is_due and self._has_any(_RAW_WRITES) and self._has_any(_TXN_WRITES):
            self._is_due = False
            _log.warning(
                "use a store with --api-version 2, or only one kind of data: both raw and transactional data are "
                "written to this store of API v1, where they damage each other"
            )

    def _has_any(self, commands: tuple[str, ...]) -> bool:
        return any(self._metrics.messages[command].count for command in commands)
