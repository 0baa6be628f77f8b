"""The policies for retries, circuit breakers and limits. All are optional.

Each is an option of `connect`, a table in the TOML file, and a switch or a number in text:

    retry            ?retry.max_attempts=5                  [retry], [retry.kinds.tikvServerBusy]
    retry_budget     on, or the ratio: 0.1                  [retry_budget]
    breaker          on                                     [breaker]
    bulkhead         on, or the number of requests: 64      [bulkhead]
    adaptive_limit   on                                     [adaptive_limit]
    hedge_after_ms   a number, or p95

`client.connections.backoff` and `client.resilience` implement them. A wrong value raises ConfigError with the field's
name and the allowed values.
"""

import dataclasses
from collections.abc import Mapping
from dataclasses import field
from typing import Any, Final, Literal

from pytikv.errors import ConfigError
from pytikv.settings import kinds as options

HedgeAfter = float | Literal["p90", "p95", "p99"]

BACKOFF_KINDS: Final = frozenset(
    (
        "tikvRPC",
        "pdRPC",
        "pdServerBusy",
        "pdNotReady",
        "regionMiss",
        "regionScheduling",
        "tikvServerBusy",
        "tikvDiskFull",
        "regionRecoveryInProgress",
        "isWitness",
        "staleCommand",
        "maxTsNotSynced",
        "regionNotInitialized",
        "txnLock",
        "txnLockBrief",
        "txnLockFast",
        "txnNotFound",
        "commitTSLag",
    )
)
"""The names of the kinds in `client.connections.backoff`."""

_RATIO: Final = options.number(0.001, 1.0)
_REQUESTS: Final = options.integer(1, 65_536)
_MS: Final = options.number(0.1, 3_600_000.0, "a number of milliseconds")


def _record_or_number(cls: type, main: str, number: options.Kind, what: str) -> options.Kind:
    """Return the kind of a policy that can also be given as a number, which sets its field `main`."""
    record = options.record(cls)

    def read(name: str, value: Any) -> Any:
        return cls(**{main: number(name, value)}) if _is_number(value) else record(name, value)

    return options.Kind(f"{what}, or {record.allowed}", read, is_table=True)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class KindPolicy(options.Checked):
    """Changes the waits for one kind of error. None keeps the default."""

    base_ms: float | None = field(default=None, metadata=options.kind(_MS))
    """Milliseconds of the first wait. Each further wait is twice as long as the previous wait."""

    cap_ms: float | None = field(default=None, metadata=options.kind(_MS))
    """Milliseconds of the longest wait."""

    jitter: Literal["none", "equal", "full"] | None = field(
        default=None, metadata=options.kind(options.choice("none", "equal", "full"))
    )
    """How much of each wait is random: nothing with `none`, half of the wait with `equal`, and the whole wait with
    `full`."""

    def __post_init__(self) -> None:
        options.Checked.__post_init__(self)
        if self.base_ms is not None and self.cap_ms is not None and self.cap_ms < self.base_ms:
            raise ConfigError(f"cap_ms ({self.cap_ms:g}) must not be below base_ms ({self.base_ms:g})")


def _read_kinds(name: str, value: Any) -> Mapping[str, KindPolicy]:
    if not isinstance(value, Mapping):
        raise options.fail(name, "a table by kind, such as {'tikvRPC': {'base_ms': 50}}", value)
    for key in value:
        if key not in BACKOFF_KINDS:
            known = ", ".join(sorted(BACKOFF_KINDS))
            raise ConfigError(
                f"option {name!r} has no kind {key!r}; it has {known}{options.relatives(str(key), BACKOFF_KINDS)}"
            )
    return {key: _KIND(f"{name}.{key}", one) for key, one in value.items()}


_KIND: Final = options.record(KindPolicy, switch=False)
_KINDS: Final = options.Kind("a table by kind of back-off", _read_kinds, is_table=True)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RetryBudgetPolicy(options.Checked):
    """How many retries all calls of a client may make together.

    Beyond this budget, calls raise their last error instead of retrying. The first retry after a broken connection does
    not count."""

    ratio: float = field(default=0.1, metadata=options.kind(_RATIO))
    """Number of retries that each response adds to the budget. With 0.1, ten responses earn one retry."""

    min_per_s: float = field(default=0.1, metadata=options.kind(options.number(0.0, 1e6)))
    """Number of retries that are added to the budget each second, even if no response arrives."""

    burst: float = field(default=10.0, metadata=options.kind(options.number(1.0, 1e6)))
    """Largest number of unused retries that the budget can hold. A new client starts with this number. Use a small
    number if you have many clients that each send few requests. Otherwise all these clients may spend their saved
    retries at once, on a store that is just recovering."""


retry_budget_kind: Final = _record_or_number(RetryBudgetPolicy, "ratio", _RATIO, "a ratio such as 0.1")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy(options.Checked):
    """How a call is retried: how often, for how long, and with which waits."""

    max_attempts: int | None = field(default=None, metadata=options.kind(options.integer(1, 1000)))
    """Number of attempts of one call, including the first. With None, the call is retried until its deadline."""

    total_ms: float | None = field(default=None, metadata=options.kind(_MS))
    """Total milliseconds that one call may spend waiting between its attempts. With None, the call is retried until its
    deadline."""

    kinds: Mapping[str, KindPolicy] = field(default_factory=dict, metadata=options.kind(_KINDS))
    """Waits by kind of error, such as `{"tikvServerBusy": KindPolicy(base_ms=20)}`."""

    def __hash__(self) -> int:
        return hash((self.max_attempts, self.total_ms, tuple(sorted(self.kinds.items(), key=lambda one: one[0]))))


retry_kind: Final = options.record(RetryPolicy)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class BreakerPolicy(options.Checked):
    """When a circuit breaker blocks requests, and for how long. Each store and PD member has its own breaker."""

    window_s: float = field(default=10.0, metadata=options.kind(options.seconds(0.1, 3600.0)))
    """Length of the window, in seconds. The breaker counts only the requests in the window: with 10, it counts the
    requests of the last 10 s."""

    min_calls: int = field(default=20, metadata=options.kind(options.integer(1, 1_000_000)))
    """Number of requests that the window must contain before the breaker can open. Once the window has that many, the
    breaker also opens for a server that has just stopped responding, even below `error_rate`. A server counts as
    stopped if it has responded to no request in the last fifth of the window (at least 1 s). That time must contain at
    least 4 requests, and at least a quarter of `min_calls`."""

    error_rate: float = field(default=0.5, metadata=options.kind(_RATIO))
    """The breaker opens, and so blocks requests, if this fraction of the requests in the window has failed."""

    slow_s: float = field(default=1.0, metadata=options.kind(options.seconds(0.001, 600.0)))
    """Seconds after which a request counts as slow."""

    slow_rate: float = field(default=0.8, metadata=options.kind(_RATIO))
    """The breaker opens if this fraction of the requests in the window was slow or has failed."""

    open_s: float = field(default=1.0, metadata=options.kind(options.seconds(0.01, 3600.0)))
    """Seconds for which the breaker stays open before it lets test requests through. This time doubles if a test
    request fails or is slow, or if the breaker opens again less than `window_s` after it has closed. The time also
    varies randomly by up to a fifth."""

    open_cap_s: float = field(default=10.0, metadata=options.kind(options.seconds(0.01, 3600.0)))
    """Upper limit for `open_s` as it doubles, in seconds. For a member of PD, `open_s` doubles only once."""

    probes: int = field(default=3, metadata=options.kind(options.integer(1, 1000)))
    """Number of test requests that may run at once. If that many test requests succeed, the breaker closes, and lets
    all requests through again."""

    def __post_init__(self) -> None:
        options.Checked.__post_init__(self)
        if self.open_cap_s < self.open_s:
            raise ConfigError(f"open_cap_s ({self.open_cap_s:g}) must not be below open_s ({self.open_s:g})")


breaker_kind: Final = options.record(BreakerPolicy)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class BulkheadPolicy(options.Checked):
    """How many requests may run at one address, and how many may wait."""

    max_in_flight: int = field(default=256, metadata=options.kind(_REQUESTS))
    """Number of requests that may run at one server at the same time."""

    max_queue: int = field(default=1024, metadata=options.kind(options.integer(0, 1_000_000)))
    """Number of requests that may wait for one server. Further requests raise `Overloaded`."""

    max_queue_s: float = field(default=0.1, metadata=options.kind(options.seconds(0.001, 600.0)))
    """Seconds that a request may wait before it raises `Overloaded`. Its deadline may end the wait earlier."""


bulkhead_kind: Final = _record_or_number(BulkheadPolicy, "max_in_flight", _REQUESTS, "a number of requests")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LimitPolicy(options.Checked):
    """How many requests may run at an address, depending on its latency. They wait as in a bulkhead."""

    initial: int = field(default=32, metadata=options.kind(_REQUESTS))
    """Number of requests that may run at one server before the limit has adapted."""

    min: int = field(default=1, metadata=options.kind(_REQUESTS))
    """Lower limit for running requests."""

    max: int = field(default=1024, metadata=options.kind(_REQUESTS))
    """Upper limit for running requests. If you also set `bulkhead`, both limits apply."""

    tolerance: float = field(default=2.0, metadata=options.kind(options.number(1.0, 100.0)))
    """How much slower a server may become before the limit is lowered. For example, a server responds in 5 ms at best
    under low load. With 2.0, a mean latency of up to 10 ms does not hold the limit back. Above 10 ms, the limit grows
    more slowly, and then shrinks as the latency rises further."""

    def __post_init__(self) -> None:
        options.Checked.__post_init__(self)
        if not self.min <= self.initial <= self.max:
            raise ConfigError(f"min <= initial <= max must hold, not {self.min}, {self.initial}, {self.max}")


limit_kind: Final = options.record(LimitPolicy)


_PERCENTILES: Final = ("p90", "p95", "p99")


def _read_hedge(name: str, value: Any) -> HedgeAfter:
    if isinstance(value, str) and value in _PERCENTILES:
        return value  # type: ignore[return-value]  # one of the literals
    try:
        return float(_MS(name, value))
    except ConfigError:
        raise options.fail(name, hedge_kind.allowed, value) from None


hedge_kind: Final = options.Kind("a number of milliseconds, or 'p90', 'p95' or 'p99'", _read_hedge)


def _is_number(value: Any) -> bool:
    if isinstance(value, str):
        try:
            float(value)
        except ValueError:
            return False
    return isinstance(value, (str, int, float)) and not options.is_switch(value)
