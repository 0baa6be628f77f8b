"""The facts that `pytikv config show` prints about each option: value, source, meaning and allowed values. Secrets are
hidden.

The meaning is the first sentence of the string below the option's field. Python does not keep this text at run time, so
it is read from the source file, if that file is installed.
"""

import dataclasses
import re
from collections.abc import Mapping
from typing import Any, Final

from pytikv.introspection.docstrings import field_docstrings
from pytikv.settings.kinds import is_secret

_HIDDEN: Final = "***"

GROUPS: Final = {
    "Most used": "strict isolation timeout keyspace tls retry metrics tracing slow_log replica_read",
    "Connections": """api_version tls_server_name token_provider token_without_tls addresses forwarding
        grpc_concurrency max_connections idle_timeout keepalive_time keepalive_timeout max_message_bytes
        use_query_region interceptors""",
    "Time limits": "sla service_class rpc_timeout connect_timeout pd_timeout",
    "Failing stores": "retry_budget breaker bulkhead adaptive_limit hedge_after_ms hedge_ratio match_labels",
    "Transactions": "causal max_entry_bytes max_txn_bytes",
    "Raw keys": "retry_lost_writes atomic max_key_size cf ttl cas_delete",
    "Batches": "batch_put_bytes batch_keys batch_concurrency share_requests background_worker_size",
    "Shared clusters": "priority request_source resource_group resource_control resource_group_tag",
    "Storage": "sync gc_interval gc_life_time disk_full",
}
"""The options of a client by subject, in the order in which `config show` and the reference list them."""


@dataclasses.dataclass(frozen=True, slots=True)
class Explained:
    """One option. `value` can be written as JSON. `fields` has the sources of a table's fields."""

    name: str
    value: Any
    source: str
    is_default: bool
    meaning: str
    allowed: str
    fields: Mapping[str, str]


def explained(config: Any, sources: Mapping[str, str]) -> list[Explained]:
    """Return an explanation of each option in `config`."""
    texts = field_docstrings(type(config))
    found = []
    for field in dataclasses.fields(config):
        value = getattr(config, field.name)
        begin = field.name + "."
        found.append(
            Explained(
                name=field.name,
                value=_HIDDEN if value and is_secret(field.name) and not callable(value) else _plain(value),
                source=sources.get(field.name, "default"),
                is_default=field.name not in sources,
                meaning=first_sentence(texts.get(field.name, "")),
                allowed=str(getattr(field.metadata.get("check"), "allowed", "")),
                fields={name.removeprefix(begin): at for name, at in sources.items() if name.startswith(begin)},
            )
        )
    return found


def first_sentence(text: str) -> str:
    """Return the first sentence of an option's description."""
    for period in re.finditer(r"\. ", text):
        sentence = text[: period.start() + 1]
        if sentence.count("(") == sentence.count(")"):
            return sentence
    return text


def _plain(value: Any) -> Any:
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        fields = [field.name for field in dataclasses.fields(value)]
        return {name: _HIDDEN if is_secret(name) else _plain(getattr(value, name)) for name in fields}
    if isinstance(value, Mapping):
        return {str(name): _plain(part) for name, part in value.items()}
    if isinstance(value, (tuple, list)):
        return [_plain(part) for part in value]
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    if value is None or isinstance(value, (bool, int, float, str)):
        return value
    return f"a {type(value).__name__}"
