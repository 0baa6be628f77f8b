"""What the seeds of a kind concentrate on. All kinds share the workload and the truth."""

import dataclasses
from collections.abc import Mapping


@dataclasses.dataclass(frozen=True)
class Focus:
    shares: Mapping[str, float] = dataclasses.field(default_factory=dict)
    """Replace the shares of `Draw.has`, by the name of the feature."""
    weights: Mapping[str, float] = dataclasses.field(default_factory=dict)
    """Replace the weights of `Draw.kind`, by the name of the function."""
    parent_ids: tuple[int, ...] = (5, 10, 20)
    child_ids: tuple[int, ...] = (8, 20, 45)
    tables_with_releases: tuple[int, ...] = (1, 1, 2, 2)
    releases: tuple[int, ...] = (3, 4, 4, 5)
    clients: tuple[int, ...] = (1, 2, 2, 3, 5)
    pieces_of_work: int = 60


NO_FOCUS = Focus()

# Some interruptions cut a commit off, and only a simulated store tells the truth whether that was applied.
IN_REAL_TIME = {"cut commits": 0}

# These features need the history or the classes of an application.
APPLICATION = Focus(
    {"updated": 0.3, "sequences": 0.2, "UNSET": 0.2, "versions": 0.3, "plain tables": 0.3, "protobuf": 0.3}
    | {"migrations": 0.6, "releases": 0.6, "log": 0.4}
)

_MANY_RULES = {**APPLICATION.shares, "checks": 0.6, "few codes": 0.7, "migrations": 0.5, "releases": 0, "log": 0}
_FEW_READS = dict.fromkeys(["snapshot", "single_read", "reflected_read", "draw_read"], 0.3)
_FEW_TRANSACTIONS = dict.fromkeys(
    ["overtaken_transaction", "crossed_transactions", "explicit_transaction", "lone_transaction", "grouped_calls"], 0.5
)
_SIMPLE_CONDITIONS = {"on_any_field": 40}

WRITES = Focus(
    shares=_MANY_RULES | {"plain keys": 0.2, "savepoints": 0.7, "new indexes": 0.15, "faults": 0.15},
    weights=_FEW_READS
    | _SIMPLE_CONDITIONS
    | {"overtaken_transaction": 1, "crossed_transactions": 0.5, "grouped_calls": 1, "lone_transaction": 5}
    | {
        "single_write": 12,
        "overtaken_write": 5,
        "overtaken_search": 2,
        "racing_writes": 3,
        "repeated_insert": 4,
        "audit": 2,
        "any_job": 2,
        "bulk_write": 10,
    },
    parent_ids=(2, 3, 5),
    child_ids=(3, 5, 12),
    clients=(1, 1, 1, 2),
)

CONFLICTS = Focus(
    shares=_MANY_RULES
    | {"plain keys": 0.7, "savepoints": 0.7, "new indexes": 0, "faults": 0.1, "repairs": 0, "versions": 0},
    weights=_SIMPLE_CONDITIONS
    | dict.fromkeys(["snapshot", "single_read", "reflected_read", "any_job", "lone_transaction", "grouped_calls"], 0.2)
    | {"overtaken_transaction": 30, "crossed_transactions": 8, "explicit_transaction": 1, "single_write": 1}
    | {"get": 5, "get_many": 3, "multi_get": 4, "key_exists": 2, "by": 2},
    parent_ids=(2, 3, 5),
    child_ids=(3, 5, 10),
    clients=(1, 1, 1, 2),
)

JOBS = Focus(
    shares=_MANY_RULES
    | {
        "few codes": 0.3,
        "new indexes": 0.5,
        "plain tables": 0.45,
        "checks": 0.6,
        "any_job": 1,
        "repairs": 0.6,
        "migrations": 0.35,
    },
    weights=_FEW_READS
    | _FEW_TRANSACTIONS
    | _SIMPLE_CONDITIONS
    | {"any_job": 25, "retried_transaction": 0.5, "single_write": 1, "backfill": 6},
    parent_ids=(3, 6, 10),
    child_ids=(6, 10, 14),
    clients=(1, 1, 2),
    pieces_of_work=14,
)

LOGS = Focus(
    shares=_MANY_RULES
    | dict.fromkeys(["log", "competing_readers", "retried_transaction"], 1)
    | {"faults": 0.5, "GroupCommit": 0.7, "plain keys": 0.7, "new indexes": 0, "repairs": 0, "migrations": 0},
    weights=_SIMPLE_CONDITIONS
    | dict.fromkeys(["snapshot", "single_read", "single_write", "reflected_read", "any_job", "lone_transaction"], 0.1)
    | {"overtaken_transaction": 2, "retried_transaction": 6, "paused_writer": 4},
    parent_ids=(2, 3),
    child_ids=(3, 5),
    clients=(1, 2, 3, 5),
    pieces_of_work=30,
)

DEPLOYMENTS = Focus(
    shares=_MANY_RULES
    | {"migrations": 1, "releases": 1, "unique indexes": 0.4, "plain tables": 0.4, "faults": 0.15, "pauses": 0.6}
    | {"automatic schemas": 0.5},
    weights=_FEW_READS
    | _FEW_TRANSACTIONS
    | _SIMPLE_CONDITIONS
    | {"any_job": 0.7, "retried_transaction": 1}
    | {"add_unique_index": 2.5, "change_check": 3},
    parent_ids=(3, 5),
    child_ids=(5, 8),
    tables_with_releases=(1, 1, 1, 1, 2),
    releases=(3, 3, 4),
)
