"""The inner limits that a seed makes tiny, so that forty rows take the paths of a million.

A limit is a plain constant. It is listed under a package or module, and stands for every constant of its name in there.
`NAME:field` is a field of a constant that is a named tuple.
`test_limits.py` fails if a number in `PACKAGES` is in neither `TINY` nor `FIXED`.
"""

import contextlib
import functools
import importlib
import random
import re
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from unittest import mock

import pytikv

PACKAGES = ("client.txn", "codec.tuples", "model", "jobs")

_DEFINITION = r"\n([A-Z_][A-Z_0-9]*)(?:: \S+)? = "
_COUNT = (1, 2, 3, 8)
_BYTES = (1, 200, 2000)

TINY: dict[str, dict[str, tuple[int, ...]]] = {
    "client.txn.admin": dict.fromkeys(
        ["CONCURRENCY", "REGIONS_AHEAD", "KEYS_A_REQUEST", "PAGE", "_REMOVED_AT_ONCE"], _COUNT
    ),
    "client.txn.backend": {"BATCH_BYTES": (200, 2000), "MAX_JOBS": _COUNT, "COMMITTER_CONCURRENCY": _COUNT},
    "client.txn.batches": {"STEP_BYTES": (2000, 20_000), "_KNOWN": (1, 2)},
    "client.txn.locks": dict.fromkeys(["TOGETHER", "LITE_BELOW_KEYS", "MAX_STATUSES"], _COUNT),
    "client.txn.reads": {"_OWN_CHUNK": _COUNT, "CACHE_BYTES": _BYTES, "KEYS_PER_REQUEST": _COUNT, "_MAX_IDS": (8,)},
    "client.txn.retries": {
        "_FETCHED_AHEAD_BYTES": _BYTES,
        "_WRITE_CONFLICTS": (0, 1),
        **dict.fromkeys(["MAX_KEYS", "MAX_QUEUED", "MAX_SWITCHES"], _COUNT),
        **dict.fromkeys(["BURST", "LONG_QUEUE", "SUSPECT_BATCH", "MAX_BACKLOG", "_KEY_PARTS"], _COUNT),
    },
    "client.txn.serializable": {
        "KEPT_BYTES": (0, 100, 200, 1000),
        "READ_BATCH_BYTES": _BYTES,
        **dict.fromkeys(["_JOINED_PAIRS", "_OWN_CHUNK", "_QUICK_RANGES", "_QUICK_KEYS", "_KEPT_BYTES"], _COUNT),
        "_SHARED_CONNECTION_REQUESTS": _COUNT,
    },
    "client.txn.state": dict.fromkeys(
        ["MAX_KEYS", "_INSERTED_ONE_BY_ONE", "_MAX_IN_A_ROW", "MAX_ENTRIES", "_MAX_CREATORS"], _COUNT
    ),
    "client.txn.state.appends": {"_WINDOWED_BYTES": (0, 200), "_STALE_MS": (0, 20), "WINDOW_MS": (5, 50, 500)},
    "client.txn.writes": {
        **dict.fromkeys(["PREWRITE_BYTES", "BULK_PREWRITE_BYTES", "HEARTBEAT_BYTES", "BASE_TTL_BYTES"], (500, 2000)),
        **dict.fromkeys(["_RESOLVE_CONCURRENCY", "_MOST_POSTED", "SPLIT_KEYS_MAX", "MAX_STORE_MOVES"], _COUNT),
        "PRESPLIT_BYTES": (8000,),
    },
    "jobs": dict.fromkeys(["_ATTACHMENTS_IN_PAGE", "MAX_PARTS", "ENOUGH_PARTS"], _COUNT) | {"_FINE_PARTS": (32,)},
    "model.transfer.load": {
        **dict.fromkeys(["PLAIN_WAVE_ROWS", "_RUN_ROWS", "_LOOK_AHEAD", "_SAMPLE"], _COUNT),
    },
    "model.migrations": {"_LIFE_IN_LEASES": (1, 2), "_ROWS_SHOWN": _COUNT, "_ERROR_LENGTH": (1, 40)},
    "model.patterns.log": {
        **dict.fromkeys(["BATCH_ENTRIES", "FIRST_PAGE", "_BATCH_POINTERS"], _COUNT),
        "BATCH_BYTES": _BYTES,
    },
    "model.queries": {
        "FIRST_KEYS": (1, 2, 3, 4),
        "FIRST_PAGE": _COUNT,
        "MAX_ARMS": _COUNT,
        "MAX_ENTRIES": _COUNT,
        "MAX_FETCHED": _COUNT,
        "MAX_HELD": (1, 4, 20),
        "MAX_RANGES": _COUNT,
        "MAX_SHAPES": _COUNT,
        "MIN_WASTE": _COUNT,
        "_PROBED_AT_ONCE": _COUNT,
        "_EARLY_PAIRS": _COUNT,
        "_EARLY_PAIRS_OF_RANGE": _COUNT,
        "_FIRST_KEYS": _COUNT,
        "_FIRST_SCANS_OF_ROWS": _COUNT,
        "_GAP_ENTRIES": _COUNT,
        "_GROWTH": (1, 2),
        "_HELD_BYTES": (0, 200),
        "_KEYS_FOR_A_REQUEST": _COUNT,
        "_LONG_RUN": _COUNT,
        "_MANY_TERMS": _COUNT,
        "_MAX_PROBED_LEVELS": (1, 2),
        "_MAX_DEPTH": (1, 2),
        "_MAX_FIRSTS": _COUNT,
        "_MAX_FORMS": _COUNT,
        "_MAX_JUDGED": _COUNT,
        "_MAX_KEYS": _COUNT,
        "_MAX_LEADING": (1, 2),
        "_MAX_SCANS": _COUNT,
        "_MAX_TRIED_LEVELS": (1, 2),
        "_PARENTS_AT_ONCE": _COUNT,
        "_RACE_GROWTH": (1, 2),
        "_RATIO": _COUNT,
        **dict.fromkeys(["FREE_REQUESTS", "MAX_LISTED", "_MANY_GAPS", "_MAX_ELEMENT_SEARCHES"], _COUNT),
        "_REQUESTS_FOR_A_QUERY": _COUNT,
        "REQUEST_BYTES": _BYTES,
        **{f"TUNING:{name}": _COUNT for name in ("full_race_every", "max_histories", "max_losses", "max_values")},
        **{f"TUNING:{name}": _COUNT for name in ("slow_factor", "spare_rows")},
        **{f"TUNING:{name}_bytes": _BYTES for name in ("head_start", "shared_range", "row", "trip")},
    },
    "model.records": {"_WORTH_COMPRESSING": _BYTES, "_MAX_PARTS": _COUNT, "_KEPT_UPDATES": _COUNT},
    "model.references": dict.fromkeys(
        ["FEW", "_REMEMBERED", "_PAGE", "_FIRST_PAGE_TO_REFUSE", "_SCANS_AT_ONCE", "_OWN_CHUNK", "_WORTH_A_SORT"],
        _COUNT,
    )
    | {"MANY": (9,)},
    "model.rows": {"_MAX_SCHEMAS": _COUNT, "_ENTRIES_IN_NOTE": _COUNT, "SURELY_STORABLE": _BYTES},
    "model.queries.running.index_scan": {"_CACHED_BYTES": _BYTES},
    "model.schema.definition": {"WIDTH": (20, 40)},
    "model.storage": {"_FEW_ROWS": _COUNT},
    "codec.tuples": {"_MANY_ROWS": (2, 3)},
    "model.upkeep": dict.fromkeys(["_NOTES", "_KNOWN_ENTRIES", "_BUCKETS"], _COUNT) | {"_LIST_BYTES": _BYTES},
    "model.upkeep.orphans": {"_ORPHANS_SHOWN": _COUNT},
}
"""The values that each limit may get."""

_GATES = ("KEPT_BYTES", "FIRST_KEYS")
"""Whole mechanisms run only beyond these limits, so they are tiny more often."""

FIXED: dict[str, dict[str, str]] = {
    "it is a part of a format, a unit or a flag": {
        "client.txn": "_MAX_U64 _SIZE_BITS _LARGEST_SIZE _NO_REFERENCES UNKNOWN_TXN_SIZE _TTL_MS_PER_ROOT_MIB",
        "client.txn.state.buffer": "MUST_NOT_EXIST LOCKED* ASSERT_* DELETED UNWRITTEN UNCHANGED",
        "jobs": "FORMAT",
        "model": "_MAC _DIGEST _HUGE _FLOAT_BITS _COMPRESSED DECIMAL_DIGITS",
        "model.migrations.runner": "FORMAT _SIZE",
        "model.schema.definition": "FORMAT MAX_NUMBER MAX_RECORDS _DEPTHS",
        "model.expressions": "FORMAT",
        "model.records.wire": "_VARINT _DELIMITED _START_GROUP _END_GROUP",
        "model.storage": "FIRST_SHARD _INSTANT_BYTES",
        "codec.tuples": "_LONGEST _DESCENDING",
    },
    "beyond it, a load writes the rows of a cycle twice, and the truth cannot see which write is the first": {
        "model.transfer.load.waiting_rows": "_SMALL_BYTES",
    },
    "it follows from the size of the keys that a store takes": {
        "client.txn.admin.deletion_notes": "_BORDER_BYTES",
        "model.storage": "_LOCKABLE_BYTES",
    },
    "it measures time or patience, which the faults vary": {
        "client.txn": "*_S *_MS *_ATTEMPTS _LOST_COMMITS _MOST_DOUBLINGS _RENEWALS_PER_TTL _PATIENCE_PREWRITES",
        "client.txn.retries": "_SPREAD _PAUSE_FACTOR _POLLS _URGENT_DIVISOR",
        "jobs": "*_S LOST_COMMITS _SLICES_PER_SECOND",
        "model": "*_S *_ATTEMPTS _LOST_COMMITS _LOOP_TURNS _SHORT_SHARE _STORE_CALLS",
        "model.migrations.runner": "_REPAIRS",
        "model.upkeep.footprint": "_KEYS_BEFORE_LOOKUP",
    },
    "beyond it, a call fails or a report is cut, but no method changes": {
        "client.txn": "MAX_KEY_BYTES MAX_SIDE_REQUESTS _MAX_CHECKS _MAX_FAILURES",
        "jobs": "MAX_JOBS _REVOKED_CALLS",
        "model": "_SHOWN _EXPLAINED _MAX_SPLIT KEPT_PROBLEMS",
        "model.queries": "MAX_CURSOR_CHARS MAX_DEPTH MAX_LEVELS MAX_COMBINATIONS MAX_DIGITS _MAX_ERRORS MAX_RULE_DEPTH",
        "model.migrations.runner": "_KEPT_VERSIONS _SAMPLE_ROWS _SAMPLE_BYTES _PAGE_ROWS",
        "model.records": "MAX_VALUE_BYTES _MAX_VERSION _MAX_DIGITS _FLOAT32_OVERFLOW",
        "model.references": "MAX_ROWS MAX_BYTES",
        "model.schema.catalog.lost_rows": "_MAX_ROWS",
        "model.storage": "MAX_SHARDS",
        "codec.tuples": "_MAX_DEPTH",
    },
    "it is an estimate that counts toward another limit": {
        "client.txn": "_ROOM CHANGE_BYTES _ENTRY_BYTES PAIR_BYTES _PD_STREAMS",
        "model.queries": "_MEMORY",
    },
    "it needs dozens of tasks on one client, as in tests/simulation/sharing": {
        "client.txn.writes.shared_commits": "MAX_MEMBERS _PAUSE_FACTOR",
    },
    "it is the size of a cache of the standard library": {"client.txn": "_CACHE_SIZE _CACHED_CONTEXTS"},
    "it is the default of an argument, which the workload draws": {
        "model.batch": "_CONCURRENCY",
        "model.bulk": "CONCURRENCY WAVE_BYTES",
        "model.storage": "BATCH",
    },
    "the workload has no files, threads or worker processes": {
        "jobs": "_MAX_CONCURRENCY _INITIAL_CONCURRENCY*",
        **dict.fromkeys(["model.export", "model.formats"], "*"),
        "model.transfer": "PIECE_ROWS _PIECE_BYTES CHUNK_BYTES MAX_STALE_LINES _WORK_PER_SEARCH _ROWS_PER_LOOK "
        "_STEP_KEY_BYTES STEP_ROWS _SAMPLE_KEYS _SAMPLE_STEPS _COMPARED_ROWS _CALLER_BYTES "
        "_MAX_ADVISED _SLOWEST_BYTES_PER_S _RECALLED_ROWS",
    },
    "the workload has no inferred changes, limits of patterns, pipelined transactions or tools": {
        "client.txn": "_FORCED _MOST_PAIRS _MOST_BYTES",
        **dict.fromkeys(["model.patterns", "model.reflection"], "*"),
        **dict.fromkeys(["model.inferred"], "*"),
        "model": "_MAX_EARLIER MAX_WRITERS MAX_OTHER_KEYS _PAIRS_IN_SNAPSHOT _FIRST_STOCK _MAX_STOCK",
    },
}
"""The other numbers, by the reason why they keep their values. `*` matches any part of a name."""


def draw_limits(seed: int) -> dict[str, int]:
    """Return tiny values for none, some or most limits. A new limit does not change those of the others."""
    share = random.Random(f"{seed} limits").choice([0, 0.2, 0.5, 0.5, 0.9])
    drawn = {}
    for package, limits in TINY.items():
        for name, values in limits.items():
            rng = random.Random(f"{seed} {package} {name}")
            if share and rng.random() < (0.8 if name in _GATES else share):
                drawn[f"{package}.{name}"] = rng.choice(values)
    return drawn


def draw_lease(seed: int) -> dict[str, float]:
    """With short leases, more calls meet the steps of a migration, and fewer rows expire during a pause."""
    return {"model.schema.catalog.LEASE_S": random.Random(f"{seed} lease").choice([0.3, 0.3, 0.6, 2.0])}


@contextlib.contextmanager
def applied(limits: dict[str, int]) -> Iterator[None]:
    # A module that was first imported inside the block would keep a tiny value, so all are imported now.
    listed = [f"{package}.{name}" for package in TINY for name in TINY[package]]
    modules = {limit: users_of(*limit.rsplit(".", 1)) for limit in (*listed, *limits)}
    with contextlib.ExitStack() as stack:
        for limit, value in limits.items():
            name, _, field = limit.rpartition(".")[2].partition(":")
            for module in modules[limit]:
                whole = getattr(module, name)._replace(**{field: value}) if field else value
                stack.enter_context(mock.patch.object(module, name, whole))
                for derived, formula in _derived_from(module, name):
                    stack.enter_context(mock.patch.object(module, derived, eval(formula, vars(module))))
        yield


@functools.cache
def _derived_from(module: ModuleType, name: str) -> list[tuple[str, str]]:
    """Return the constants that a module computes from a limit, with their formulas."""
    return re.findall(rf"{_DEFINITION}(.*\b{name}\b.*)", _sources()[module.__name__.removeprefix("pytikv.")])


@functools.cache
def users_of(package: str, name: str) -> list[ModuleType]:
    """Return the modules of a package that define a constant, and the modules that import it from these."""
    name, _, field = name.partition(":")
    defined = [(module, name) for module, source in _sources().items() if field and f"\n{name}: Final = " in source]
    found = [module for module, constant in defined or constants() if constant == name and is_within(module, package)]
    if not found:
        raise LookupError(f"pytikv.{package} has no constant {name} any more: correct the list in {__file__}")
    # The list grows during the loop, because a module may pass the name on.
    for origin in found:
        found += [module for module in _importers().get((origin, name), ()) if module not in found]
    return [importlib.import_module(f"pytikv.{module}") for module in found]


def is_within(module: str, package: str) -> bool:
    return f"{module}.".startswith(f"{package}.")


@functools.cache
def constants() -> list[tuple[str, str]]:
    """Return the module and the name of each constant in `PACKAGES` whose value begins with a number."""
    pattern = re.compile(_DEFINITION + r"\(?\d")
    return [(module, name) for module, source in _sources().items() for name in pattern.findall(source)]


@functools.cache
def _importers() -> dict[tuple[str, str], list[str]]:
    importers: dict[tuple[str, str], list[str]] = {}
    for module, source in _sources().items():
        for origin, names in re.findall(r"\nfrom pytikv\.(\S+) import (\([^)]*|.*)", source):
            for name in re.findall(r"\w+", names):
                importers.setdefault((origin, name), []).append(module)
    return importers


def _files_of(place: Path) -> list[Path]:
    """Return the files of a package, or the file of a single module."""
    return list(place.rglob("*.py")) if place.is_dir() else [place.with_suffix(".py")]


@functools.cache
def _sources() -> dict[str, str]:
    root = Path(pytikv.__file__).parent
    paths = sorted(path for package in PACKAGES for path in _files_of(root.joinpath(*package.split("."))))
    return {".".join(path.relative_to(root).with_suffix("").parts): path.read_text() for path in paths}
