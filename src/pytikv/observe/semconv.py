"""Names and attributes of spans by OpenTelemetry's semantic conventions, from records and steps.

Calls follow the stable conventions for database clients (``db.*``, ``server.*``, ``error.type``; version 1.45), RPCs
those for gRPC (``rpc.system.name``, ``rpc.method``, ``rpc.status_code``). Attributes specific to TiKV are
named ``tikv.*``. Keys, values and tokens never become attributes; an error's text follows `observe.redaction`.

    span of a call   raw_get, or "raw_get shop" in the keyspace shop
        db.system.name=tikv  db.operation.name  db.namespace  server.address  server.port  db.operation.batch.size
        error.type  tikv.outcome  tikv.region_id(s)  tikv.store(s)  network.peer.address/port  tikv.retries
        tikv.backoff_ms  tikv.phase.NAME_ms  tikv.start_ts  tikv.commit_ts  tikv.mode  tikv.isolation
        tikv.tenant_id  tikv.request_source  tikv.resource_group
    span of a table operation   "table_query order" for the table order, around the spans of its calls
        as above, and db.collection.name; of a query: tikv.index  tikv.rows_read  db.response.returned_rows
    span of `run`   txn_run, around a txn_attempt for each attempt, which is around the spans of its calls
        as above, and tikv.attempts; of an attempt: tikv.attempt, from 1
    event of a conflict that is retried   conflict, in place of the error status and of error.type
        tikv.conflict (the error's code)  tikv.detail
    span of an RPC   tikvpb.Tikv/KvGet
        rpc.*  server.address  server.port  tikv.region_id  tikv.server_ms  tikv.server_wait_ms
    span of a wait for a turn   "turn order" for the table order, or "turn" for keys of no table, within txn_turn
        db.collection.name  tikv.index  tikv.duration_ms

Limits: `MAX_LISTED` regions or stores, `MAX_TEXT` characters in a text.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

from pytikv.codec.address import split_address
from pytikv.observe.redaction import without_keys
from pytikv.observe.rpc_facts import is_store_rpc, region_of_step, server_time_of_step, service_of
from pytikv.observe.tables import table_of
from pytikv.observe.telemetry import CallRecord, CallStep

MAX_LISTED: Final = 16
MAX_TEXT: Final = 256

Value = str | int | float | bool | Sequence[str] | Sequence[int]

_FROM_RECORD: Final = ("start_ts", "commit_ts", "mode", "isolation", "attempt", "attempts")
_OF_TABLES: Final = {
    "table": "db.collection.name",
    "index": "tikv.index",
    "rows_read": "tikv.rows_read",
    "rows_returned": "db.response.returned_rows",
}
_FROM_CONTEXT: Final = ("tenant_id", "request_source", "resource_group")


@lru_cache(maxsize=256)
def target_attributes(target: str, method: str) -> dict[str, Value]:
    """Return the attributes known at the start of a call: the target and the operation. Do not change the result.

    `target`: as text, without secrets. The first endpoint of PD is used as the server.
    """
    scheme, _, rest = target.partition("://")
    endpoints, _, path = rest.partition("/")
    found: dict[str, Value] = {"db.system.name": "tikv", "db.operation.name": method}
    if scheme == "k8s":
        found["k8s.namespace.name"] = endpoints
        found["tikv.cluster"], _, path = path.partition("/")
    elif scheme == "embedded":
        found["tikv.embedded"] = True
    elif endpoints:
        found |= _address("server", endpoints.partition(",")[0])
    if path and scheme != "embedded":
        found["db.namespace"] = path
    return found


@lru_cache(maxsize=256)
def call_name(target: str, method: str) -> str:
    """Return the name of a call's span: the operation, followed by the namespace if there is one."""
    namespace = target_attributes(target, method).get("db.namespace")
    return f"{method} {namespace}" if namespace else method


def span_name(record: CallRecord) -> str:
    """Return the name of a record's span. That of a table operation has the table instead of the namespace."""
    table = table_of(record)
    return call_name(record.telemetry.target, record.method) if table is None else f"{record.method} {table}"


def call_attributes(record: CallRecord) -> dict[str, Value]:
    """Return the attributes known at the end of a call, in addition to `target_attributes`."""
    found: dict[str, Value] = {}
    noted = record.attributes or {}
    keys = noted.get("keys")
    if isinstance(keys, int) and keys > 1:
        found["db.operation.batch.size"] = keys
    found |= {f"tikv.{name}": noted[name] for name in _FROM_RECORD if noted.get(name)}
    if "table" in noted:
        found |= {name: noted[fact] for fact, name in _OF_TABLES.items() if noted.get(fact) is not None}
    if record.context is not None:
        values = ((name, getattr(record.context, name, None)) for name in _FROM_CONTEXT)
        found |= {f"tikv.{name}": str(value)[:MAX_TEXT] for name, value in values if value}
    if record.status != "ok":
        found["error.type"] = record.status
        outcome = getattr(record.error, "outcome", None)
        if outcome is not None:
            found["tikv.outcome"] = outcome.value
    return found | _of_steps(record.steps, noted.get("region"))


def _of_steps(steps: Sequence[CallStep], region: Any) -> dict[str, Value]:
    regions: dict[int, None] = {region: None} if isinstance(region, int) else {}
    stores: dict[str, None] = {}
    backoff_s, retries = 0.0, 0
    phases: dict[str, float] = {}
    for step in steps:
        if is_store_rpc(step):
            stores[step.store] = None
            regions[region_of_step(step)] = None
        elif step.kind == "backoff":
            retries += 1
            backoff_s += step.ended - step.began
        elif step.kind == "phase":
            phases[step.name] = phases.get(step.name, 0.0) + step.ended - step.began
    found: dict[str, Value] = {f"tikv.phase.{name}_ms": _ms(spent) for name, spent in phases.items()}
    if retries:
        found |= {"tikv.retries": retries, "tikv.backoff_ms": _ms(backoff_s)}
    found |= _one_or_many("tikv.region_id", [number for number in regions if number])
    places = [store for store in stores if store]
    if len(places) == 1:
        found |= _address("network.peer", places[0])
    return found | _one_or_many("tikv.store", places)


def _one_or_many(name: str, values: list[Any]) -> dict[str, Value]:
    if len(values) > 1:
        return {f"{name}s": values[:MAX_LISTED]}
    return {name: values[0]} if values else {}


def step_name(step: CallStep) -> str:
    """Return the name of a step's span or event. There are few different names."""
    if step.kind == "rpc":
        return f"{service_of(step.name)}/{step.name}"
    if step.kind == "turn":
        # The step's name contains keys.
        return "turn" if step.detail is None else f"turn {step.detail[0]}"
    return f"{step.kind} {step.name}" if step.name and step.name != step.kind else step.kind


def step_attributes(step: CallStep) -> dict[str, Value]:
    """Return the attributes of a step's span or event."""
    if step.kind == "rpc":
        return _rpc_attributes(step)
    found: dict[str, Value] = {"tikv.duration_ms": _ms(step.ended - step.began)}
    if step.status != "ok":
        found["error.type"] = step.status
    if step.store:
        found["tikv.store"] = step.store
    if isinstance(step.detail, str) and step.detail:
        found["tikv.detail"] = without_keys(step.detail)[:MAX_TEXT]
    elif step.kind == "tso" and isinstance(step.detail, int):
        found["tikv.tso_batch_size"] = step.detail
    elif step.kind == "turn" and step.detail is not None:
        table, index = step.detail
        found["db.collection.name"] = table
        if index is not None:
            found["tikv.index"] = index
    return found


def _rpc_attributes(step: CallStep) -> dict[str, Value]:
    found: dict[str, Value] = {"rpc.system.name": "grpc", "rpc.method": step_name(step)}
    # A region error arrives in a successful RPC. A request that failed within the client has no gRPC status.
    if step.status in ("ok", "region_error"):
        found["rpc.status_code"] = "OK"
    elif step.status.isupper():
        found["rpc.status_code"] = step.status
    if step.status != "ok":
        found["error.type"] = step.status
    if step.store:
        found |= _address("server", step.store)
    region = region_of_step(step)
    if region:
        found["tikv.region_id"] = region
    server = server_time_of_step(step)
    if server is not None:
        found |= {"tikv.server_ms": _ms(server.total), "tikv.server_wait_ms": _ms(server.waited + server.lock_waited)}
    return found


@lru_cache(maxsize=1024)
def _address(prefix: str, address: str) -> dict[str, Value]:
    try:
        host, port = split_address(address)
    except ValueError:
        return {f"{prefix}.address": address}
    return {f"{prefix}.address": host, f"{prefix}.port": port}


def _ms(seconds: float) -> float:
    return round(seconds * 1e3, 3)
