"""What a watch does when a subscription fails or falls silent, and which arguments it refuses. No I/O.

Sources: TiKV components/cdc/src/errors.rs, endpoint.rs and delegate.rs (sink_put); TiCDC for the waits.
"""

from typing import Final, NamedTuple

from pytikv.errors import ConfigError, InvalidArgument, ServerError, TikvError, UnsupportedByServer
from pytikv.proto import cdcpb_pb2 as cdcpb

SILENCE_S: Final = 10.0
"""A store reports a resolved timestamp every second, unless its `cdc.min-ts-interval` was raised."""
_SCAN_FACTOR: Final = 3
_FIRST_PAUSE_S: Final = 0.05
_MAX_PAUSE_S: Final = 2.0
_BUSY_PAUSE_S: Final = 0.5


class Verdict(NamedTuple):
    """How to subscribe again after a store has ended a subscription."""

    text: str
    has_moved: bool = True
    """Whether the region or its leader must be located again."""
    min_pause_s: float = 0.0


def classify(error: cdcpb.Error) -> Verdict:
    """Return what to do about the error of a subscription. Raises the TikvError that ends the watch, if any."""
    if error.HasField("cluster_id_mismatch"):
        ids = error.cluster_id_mismatch
        raise ConfigError(f"a store belongs to the cluster {ids.current}, not to PD's cluster {ids.request}")
    if error.HasField("compatibility"):
        raise UnsupportedByServer(f"a store refuses the watch: it requires {error.compatibility.required_version}")
    if error.HasField("duplicate_request"):
        raise ServerError(
            f"a store says that the watch has subscribed region {error.duplicate_request.region_id} twice"
        )
    if error.HasField("server_is_busy"):
        return Verdict(
            "the store is running too many initial scans for watches", has_moved=False, min_pause_s=_BUSY_PAUSE_S
        )
    if error.HasField("congested"):
        return Verdict("the store's memory for watches is full", has_moved=False, min_pause_s=_BUSY_PAUSE_S)
    if error.HasField("not_leader"):
        return Verdict("the store is not the region's leader")
    if error.HasField("epoch_not_match"):
        return Verdict("the region was split or merged")
    # TiKV reports all its other errors as region_not_found.
    return Verdict("the store cannot serve the region")


def is_passing(error: TikvError) -> bool:
    """Return whether a watch tries again after an error of a request to PD or to a store."""
    return error.retryable or isinstance(error, ServerError)


def pause_s(failures: int, jitter: float) -> float:
    """Return the wait before the next subscription. `failures`: the earlier ones in a row. `jitter`: from 0 to 1."""
    if not failures:
        return 0.0
    return min(_MAX_PAUSE_S, _FIRST_PAUSE_S * 2.0 ** min(failures - 1, 16)) * (1 - jitter / 2)


def patience_s(silences: int, *, is_scanning: bool) -> float:
    """Return how long a subscription may be silent. The time doubles, so that even the slowest store gets through."""
    return SILENCE_S * (_SCAN_FACTOR if is_scanning else 1) * 2.0 ** min(silences, 8)


def check_api_v1(start_key: bytes, end_key: bytes, *, is_allowed: bool) -> None:
    """Raise unless the range may be watched in a store with API v1."""
    move = "Move the data to a store with API v2 (`pytikv copy FROM_URL TO_URL`)"
    if not is_allowed:
        raise UnsupportedByServer(
            "a watch needs API v2: start `pytikv serve` or `pytikv cluster up` with --api-version 2. With API v1, a "
            "raw put of a short key into a watched region ends the TiKV process, and changes of keys that begin with "
            f"b'r' are lost. {move}, or pass api_v1=True if no program writes raw keys and no key begins with b'r'"
        )
    if start_key < b"s" and (not end_key or end_key > b"r"):
        raise InvalidArgument(
            "with API v1, a watch cannot include keys that begin with b'r': TiKV mistakes them for raw keys and loses "
            f"their changes. {move}, or watch a range without these keys"
        )
