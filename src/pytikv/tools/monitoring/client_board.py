"""The dashboard for programs that use this library.

The rows begin with what callers see (rate, errors, latency) and continue inwards: retries and limits, transactions,
tables, timestamps and regions, stores and connections. Every status except ``ok`` is an error. `rules` defines which
errors count against the error budget.
"""

from __future__ import annotations

from typing import Final

from pytikv.tools.monitoring.board import read_board

CLIENT_BOARD: Final = read_board("pytikv-client")
