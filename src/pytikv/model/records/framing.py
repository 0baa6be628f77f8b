"""The frame around the body of a stored value. No I/O.

    byte 0: the codec (1 JSON, 2 MessagePack, 3 protobuf), plus 0x80 if the body is compressed (zstd)
    the schema version, a varint
    the body: a map by field name for JSON and MessagePack, or the protobuf message

A `plain` value is only the body, uncompressed, as other programs write it.

Compression needs zstandard (extra `zstd`) and is used only if it makes the body smaller. A value may decompress to at
most `MAX_VALUE_BYTES`.
"""

import functools
from typing import Any, Final

from pytikv.codec.envelope import EnvelopeError, read_varint, varint
from pytikv.errors import ConfigError
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.records.classes import Records

VERSION: Final = "@version"
"""The key under which a row that is read without its class, in stored form, shows its schema version."""
BODY: Final = "@protobuf"
"""The key under which a row that is read without its class shows protobuf bytes that cannot be decoded."""

CODECS: Final = {"json": 1, "msgpack": 2, "protobuf": 3}
MAX_VALUE_BYTES: Final = 256 << 20
_NAMES: Final = {number: name for name, number in CODECS.items()}
_COMPRESSED: Final = 0x80
_WORTH_COMPRESSING: Final = 128
_MAX_VERSION: Final = 2**32 - 1
_idle_decompressors: Final[list[Any]] = []
"""A pool of decompressors, which cost more to create than to use. `pop` is atomic, so threads never share one."""


def codec_of(value: bytes) -> str | None:
    """Return the name of the codec in the frame of `value`, or None if it is unknown."""
    if value:
        return _NAMES.get(value[0] & ~_COMPRESSED)
    return None


class Framing[R]:
    """Adds and removes the frames of one table's values. Raises SchemaError for a wrong codec or version."""

    def __init__(self, records: Records[R], codec: str, version: int, *, compress: bool, plain: bool) -> None:
        if codec not in CODECS:
            raise SchemaError(f"table {records.table!r}: codec must be one of {', '.join(CODECS)}, not {codec!r}")
        if (codec == "protobuf") is not (records.default_codec == "protobuf"):
            raise SchemaError(
                f"table {records.table!r}: the codec {codec!r} does not fit {records.cls.__name__}: use the codec "
                "protobuf for protobuf messages, and only for them"
            )
        if isinstance(version, bool) or not isinstance(version, int) or not 0 <= version <= _MAX_VERSION:
            raise SchemaError(f"table {records.table!r}: version must be 0 to {_MAX_VERSION}, not {version!r}")
        self._records = records
        self._compress = _zstd().compress if compress else None
        self.compresses = bool(compress)
        self.is_plain = plain
        self.name = codec
        self.version = version
        self.frame_head = bytes((CODECS[codec],)) + varint(version)

    def framed(self, body: bytes, version: int) -> bytes:
        """Return the stored value for `body`: its frame header for `version`, and the body, compressed if useful."""
        if self.is_plain:
            return body
        number, tail = CODECS[self.name], varint(version)
        if self._compress is not None and len(body) >= _WORTH_COMPRESSING:
            packed: bytes = self._compress(body)
            if len(packed) < len(body):
                return bytes((number | _COMPRESSED,)) + tail + packed
        return bytes((number,)) + tail + body

    def version_of(self, value: bytes) -> int:
        """Return the schema version of a value, 0 if it is plain. Raises RowError."""
        if self.is_plain:
            return 0
        if value.startswith(self.frame_head):
            return self.version
        return self._read_version(value)[0]

    def head_like(self, value: bytes) -> bytes | None:
        """Return the frame header that `value` would have without compression, or None if it has no valid frame."""
        if self.is_plain:
            return None
        try:
            return self.frame_head[:1] + varint(self.version_of(value))
        except RowError:
            return None

    def unframed(self, value: bytes) -> bytes:
        """Remove the frame from a stored value, and return its decompressed body. Raises RowError."""
        if self.is_plain:
            return value
        if value.startswith(self.frame_head):
            return value[len(self.frame_head) :]
        _, at = self._read_version(value)
        number = value[0] & ~_COMPRESSED
        if _NAMES.get(number) != self.name:
            raise self._records.error(
                f"has a stored row of the codec {_NAMES.get(number, f'number {number}')!r}, but declares the codec "
                f"{self.name!r}"
            )
        body = value[at:]
        if value[0] & _COMPRESSED:
            return _decompress(body, self._records)
        return body

    def _read_version(self, value: bytes) -> tuple[int, int]:
        """Return a value's version and the offset of its body. Raises RowError."""
        try:
            # The version is a varint of up to five bytes.
            return read_varint(value, 1, min(len(value), 6))
        except EnvelopeError:
            raise self._records.error("has a stored row that is truncated or was not written by a table") from None


@functools.cache
def _zstd() -> Any:
    try:
        import zstandard
    except ImportError:
        raise ConfigError('compressed tables need zstandard: run pip install "pytikv[zstd]"') from None
    return zstandard


def _decompress(body: bytes, records: Records[Any]) -> bytes:
    library = _zstd()
    try:
        decompressor = _idle_decompressors.pop()
    except IndexError:
        decompressor = library.ZstdDecompressor()
    try:
        size = library.frame_content_size(body)
        if size > MAX_VALUE_BYTES:
            raise records.error(f"has a stored row of {size} bytes when decompressed, more than {MAX_VALUE_BYTES}")
        unpacked: bytes = decompressor.decompress(body, max_output_size=MAX_VALUE_BYTES)
    except library.ZstdError as error:
        raise records.error(f"has a stored row whose compressed bytes are damaged: {error}") from error
    # After a frame that does not state its size, the decompressor keeps a buffer of up to 128 MiB.
    if size >= 0:
        _idle_decompressors.append(decompressor)
    return unpacked
