"""Compressed values are read alike, whatever was read before and whatever other threads read."""

import concurrent.futures
import dataclasses

import pytest
import zstandard

from pytikv.model import RowError, SchemaError, Table
from pytikv.model.records import framing
from pytikv.model.records.codecs import RowCodec
from tests.support.table_parts import codec_of, record_access_of

COMPRESSED = b"\x81\x00"


@dataclasses.dataclass
class Note:
    id: int
    text: str


def body(number):
    return b'{"id":%d,"text":"%s"}' % (number, b"%d " % number * 5000)


def test_threads_read_whole_values_between_damaged_ones():
    codec = codec_of(Table("note", Note, key="id", compress=True))

    def read(number):
        value = COMPRESSED + zstandard.compress(body(number))
        with pytest.raises(RowError, match="damaged"):
            codec.decode_one(value[:-3])
        return codec.decode_one(value)

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        assert list(pool.map(read, range(200))) == [Note(number, f"{number} " * 5000) for number in range(200)]


def test_the_buffer_for_a_frame_without_a_size_is_not_kept():
    codec, stream = codec_of(Table("note", Note, key="id", compress=True)), zstandard.ZstdCompressor().compressobj()
    for packed in (stream.compress(body(1)) + stream.flush(), zstandard.compress(body(1))):
        assert codec.decode_one(COMPRESSED + packed) == Note(1, "1 " * 5000)
    assert max(one.memory_size() for one in framing._idle_decompressors) < 1 << 20


def test_versions_have_up_to_32_bits():
    records = record_access_of(Table("note", Note, key="id"))
    for version, written in [(0, b"\0"), (127, b"\x7f"), (128, b"\x80\1"), (2**32 - 1, b"\xff\xff\xff\xff\x0f")]:
        value = RowCodec(records, "msgpack", version=version).encode(Note(1, "a"))
        other = RowCodec(records, "msgpack", version=1)
        assert value.startswith(b"\2" + written)
        assert (other.version_of(value), other.head_like(value)) == (version, b"\2" + written)
        assert other.decode_page([value]) is None
        assert other.decode_page([value], other.head_like(value)) == [other.decode_one(value)] == [Note(1, "a")]
    for version in (-1, 2**32, True, 1.0):
        with pytest.raises(SchemaError, match="version must be"):
            RowCodec(records, "json", version=version)
    for value in (b"", b"\2", b"\2\x80", b"\2\x80\x80\x80\x80\x80\0"):
        assert other.head_like(value) is None
    assert RowCodec(records, "json", plain=True).version_of(b"{}") == 0
    assert list(map(framing.codec_of, [b"", b"\x81\2", b"\3", b"{"])) == [None, "json", "protobuf", None]


def test_only_a_long_body_that_shrinks_is_compressed(monkeypatch):
    codec = codec_of(Table("note", Note, key="id", compress=True))
    for data in (bytes(127), bytes(range(256))):
        assert codec.framed(data, 0) == b"\1\0" + data
    assert codec.framed(bytes(128), 0).startswith(COMPRESSED)
    monkeypatch.setattr(framing, "MAX_VALUE_BYTES", 128)
    assert codec.unframed(codec.framed(bytes(128), 0)) == bytes(128)
    with pytest.raises(RowError, match="129 bytes when decompressed"):
        codec.unframed(codec.framed(bytes(129), 0))
