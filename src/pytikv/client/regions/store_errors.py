"""Converts the error texts of stores to exceptions.

Responses about raw data have no error codes, and neither has `abort` in responses about transactions.

The texts are those of TiKV (components/error_code, src/storage/errors.rs and mod.rs). An unknown text becomes a
`ServerError` that quotes it. Texts may contain keys, so they are hidden if keys are redacted.
"""

import re
from collections.abc import Iterable
from typing import Final

from pytikv.client.connections.rpcs import Rpc
from pytikv.errors import (
    ConfigError,
    InvalidArgument,
    Outcome,
    ServerError,
    TikvError,
    TransactionAborted,
    UnsupportedByServer,
    format_key,
)
from pytikv.observe.redaction import containing, quote_store
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.settings.kinds import FOR_TTL

_USE_VERSION: Final = "the store has API v{0}: add ?api_version={0} to the URL, or pass api_version={0}"
# The first rule whose regular expression occurs in the lower-case text applies.
_RULES: tuple[tuple[str, type[TikvError], str], ...] = (
    (
        "ttl is not enabled",
        UnsupportedByServer,
        FOR_TTL,
    ),
    (
        "storage_api_version: v1ttl, req_api_version: v1 }",
        ConfigError,
        "the store has storage.enable-ttl in API v1 and allows raw data only: use another cluster for transactions",
    ),
    ("storage(_api_version)?: v1", ConfigError, _USE_VERSION.format(1)),
    ("storage(_api_version)?: v2", ConfigError, _USE_VERSION.format(2)),
    ("invalidkeymode", ConfigError, "the key does not fit the store's API version: see the option api_version"),
    ("max key size exceeded|keytoolarge", InvalidArgument, "the store's limit is storage.max-key-size"),
    ("invalid cf name|invalidcf", InvalidArgument, "cf is 'default', 'lock' or 'write'"),
    ("cf is deprecated", ConfigError, "API v2 has no column families: leave cf empty"),
    ("pessimisticlocknotfound|locktypenotmatch", TransactionAborted, "its lock is gone: retry the transaction"),
    ("pessimisticlockrolledback", TransactionAborted, "its lock was rolled back: retry the transaction"),
    (
        "bad format key",
        ServerError,
        "the store found raw data among the keys of transactions, which API v1 does not separate: read it with a raw "
        "client",
    ),
    ("coprocessor plugin is disabled", UnsupportedByServer, "the store runs without coprocessor plugins"),
)


_MAY_HAVE_APPLIED: Final = ("undetermined write result", "stale command")
"""Texts of a store that shut down while a raw write was being replicated."""


def raw_error(text: str) -> TikvError:
    """Return the exception for a refusal, after which nothing was applied."""
    lowered = text.lower()
    shown = _shown(text)
    for mark, kind, remedy in _RULES:
        if re.search(mark, lowered):
            return containing(kind(f"{shown}; {remedy}"), quote_store(text))
    return containing(ServerError(shown), quote_store(text))


def check_pairs(pairs: Iterable[kvrpcpb.KvPair]) -> None:
    """Raise the first error among the pairs of a raw read. Such an error replaces a pair that TiKV could not read."""
    for pair in pairs:
        if pair.HasField("error"):
            raise key_refusal(pair.error)


def key_refusal(error: kvrpcpb.KeyError) -> TikvError:
    """Return the exception for an error about one raw key."""
    return raw_error(error.abort or str(error).strip())


def check_written(rpc: Rpc, data: bytes) -> None:
    """Raise the error in the response to a raw write, if there is one."""
    check_text(rpc.read(data).error)


def may_have_applied(text: str) -> bool:
    """Return True if the error text in the response to a raw write does not prove that the write was refused."""
    return any(mark in text.lower() for mark in _MAY_HAVE_APPLIED)


def check_text(text: str) -> None:
    """Raise the error for the text in the response to a write, unless the text is empty."""
    if may_have_applied(text):
        error = ServerError(
            f"{_shown(text)}; the write may have been applied", outcome=Outcome.UNDETERMINED, retryable=True
        )
        raise containing(error, quote_store(text))
    if text:
        raise raw_error(text)


def _shown(text: str) -> str:
    return text if format_key(b"") != "?" else "the store refused the request (its text is hidden: keys are redacted)"
