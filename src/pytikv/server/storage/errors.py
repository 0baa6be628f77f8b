"""Errors of storage commands, each with TiKV's two texts.

`str(error)` is the text in a raw response's `error`. `debug` is Rust's debug form, which TiKV uses in the `abort` of a
pair that stands for the whole response (batch get, scans). Nothing was written: NOT_APPLIED.

Source: TiKV src/storage/errors.rs; texts from a real TiKV's responses.
"""

from typing import Any

from pytikv.errors import ConfigError, InvalidArgument, TikvError, UnsupportedByServer, format_key
from pytikv.settings.kinds import FOR_TTL
from pytikv.types import KeyRange


def _hex(key: bytes) -> str:
    return "?" if format_key(key) == "?" else key.hex().upper()


def _some(key: bytes) -> str:
    return f'Some("{_hex(key)}")' if key else "None"


class StorageRefusal(TikvError):
    """Base class. `text` is what TiKV sends, and `debug` is the text within `Error(...)`.

    The `advice` reaches only the users of an embedded store. A client of a server adds its own.
    """

    def __init_subclass__(cls, **kwargs: Any) -> None:
        """Use the `code` of the public base class, so that the embedded store reports the same code as a server."""
        super().__init_subclass__(**kwargs)
        for base in cls.__bases__[1:]:
            if issubclass(base, TikvError):
                cls.code = base.code

    def __init__(self, message: str, debug: str, advice: str = "") -> None:
        super().__init__(f"{message}; {advice}" if advice else message)
        self.text = message
        self.debug = f"Error({debug})"


class ApiVersionNotMatched(StorageRefusal, ConfigError):
    """The request has another API version than the store."""

    def __init__(self, command: str, store: str, request: str) -> None:
        super().__init__(
            "Api version in request does not match with TiKV storage, "
            f"cmd: {command}, storage: {store}, request: {request}",
            f"ApiVersionNotMatched {{ cmd: {command}, storage_api_version: {store}, req_api_version: {request} }}",
        )


class InvalidKeyMode(StorageRefusal, InvalidArgument):
    """A key of API v2 that does not belong to the request's mode."""

    def __init__(self, command: str, store: str, key: bytes) -> None:
        super().__init__(
            f"Key mode mismatched with the request mode, cmd: {command}, storage: {store}, key: {_hex(key)}",
            f'InvalidKeyMode {{ cmd: {command}, storage_api_version: {store}, key: "{_hex(key)}" }}',
        )


class InvalidKeyRangeMode(StorageRefusal, InvalidArgument):
    """A range of API v2 that exceeds the request's mode."""

    def __init__(self, command: str, store: str, lower: bytes, upper: bytes) -> None:
        bounds = f"({_some(lower)}, {_some(upper)})"
        super().__init__(
            f"Key mode mismatched with the request mode, cmd: {command}, storage: {store}, range: {bounds}",
            f"InvalidKeyRangeMode {{ cmd: {command}, storage_api_version: {store}, range: {bounds} }}",
        )


class InvalidCf(StorageRefusal, InvalidArgument):
    """The column family does not exist."""

    def __init__(self, cf: str) -> None:
        super().__init__(f"invalid cf name: {cf}", f'InvalidCf("{cf}")')


class CfDeprecated(StorageRefusal, InvalidArgument):
    """The request names a column family, but API v2 has none."""

    def __init__(self, cf: str) -> None:
        super().__init__(f"cf is deprecated in API V2, cf name: {cf}", f'CfDeprecated("{cf}")')


class TtlNotEnabled(StorageRefusal, UnsupportedByServer):
    """The request has a TTL, but the store does not support TTLs."""

    def __init__(self) -> None:
        super().__init__("ttl is not enabled, but get put request with ttl", "TtlNotEnabled", FOR_TTL)


class TtlLenNotEqualsToPairs(StorageRefusal, InvalidArgument):
    """The request has more than one TTL, but not one for each pair."""

    def __init__(self) -> None:
        super().__init__("The length of ttls does not equal to the length of pairs", "TtlLenNotEqualsToPairs")


class KeyTooLarge(StorageRefusal, InvalidArgument):
    """The key exceeds the size limit."""

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(
            f"max key size exceeded, size: {size_bytes}, limit: {limit_bytes}",
            f"KeyTooLarge {{ size: {size_bytes}, limit: {limit_bytes} }}",
        )


class EmptyRequest(StorageRefusal, InvalidArgument):
    """A batch write without keys."""

    def __init__(self) -> None:
        super().__init__("an empty request", "EmptyRequest")


class FatalRequest(StorageRefusal, InvalidArgument):
    """A request that would crash a real TiKV. `what` describes the problem."""

    _quotes_values = False

    def __init__(self, what: str) -> None:
        super().__init__(f"{what}; such a request would crash a real TiKV", f'Other("{what}")')


class InvalidKeyRanges(StorageRefusal, InvalidArgument):
    """A batch scan has a range whose start is above its end."""

    def __init__(self) -> None:
        super().__init__("Invalid KeyRanges", 'Other("Invalid KeyRanges")')


class KeyOutOfRegion(StorageRefusal, InvalidArgument):
    """A read of a key outside the region (keys in the form of region borders)."""

    def __init__(self, key: bytes, region: KeyRange, region_id: int | None = None) -> None:
        name = "the region" if region_id is None else f"[region {region_id}]"
        text = f"Key {_hex(key)} is out of {name} [{_hex(region.start_key)}, {_hex(region.end_key)})"
        super().__init__(f'unknown error "{text}"', f'Kv(Error(Other("{text}")))')


class InvalidReqRange(StorageRefusal, InvalidArgument):
    """A transactional scan that exceeds the region (bounds in the form of region borders)."""

    def __init__(self, start: bytes, end: bytes, region_start: bytes, region_end: bytes) -> None:
        fields = f"start: {_some(start)}, end: {_some(end)}, "
        fields += f"lower_bound: {_some(region_start)}, upper_bound: {_some(region_end)}"
        super().__init__(f"invalid request range, {fields}", f"Txn(Error(InvalidReqRange {{ {fields} }}))")


class RaftEntryTooLarge(StorageRefusal, InvalidArgument):
    """A write over the limit of a Raft entry. The embedded store has the same limit, for consistency."""

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(
            f"raft entry is too large, size: {size_bytes}, limit: {limit_bytes}",
            f"RaftEntryTooLarge {{ entry_size: {size_bytes} }}",
        )
        self.entry_size_bytes = size_bytes
