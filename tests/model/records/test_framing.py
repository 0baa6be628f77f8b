"""Compressed values are read alike, whatever was read before and whatever other threads read."""

from __future__ import annotations

import concurrent.futures
import dataclasses

import pytest
import zstandard

from pytikv.model import RowError, Table
from pytikv.model.records import framing

COMPRESSED = b"\x81\x00"


@dataclasses.dataclass
class Note:
    id: int
    text: str


def body(number):
    return b'{"id":%d,"text":"%s"}' % (number, b"%d " % number * 5000)


def test_threads_read_whole_values_between_damaged_ones():
    codec = Table("note", Note, key="id", compress=True).rows.codec

    def read(number):
        value = COMPRESSED + zstandard.compress(body(number))
        with pytest.raises(RowError, match="damaged"):
            codec.decode_one(value[:-3])
        return codec.decode_one(value)

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        assert list(pool.map(read, range(200))) == [Note(number, f"{number} " * 5000) for number in range(200)]


def test_the_buffer_for_a_frame_without_a_size_is_not_kept():
    codec, stream = Table("note", Note, key="id", compress=True).rows.codec, zstandard.ZstdCompressor().compressobj()
    for packed in (stream.compress(body(1)) + stream.flush(), zstandard.compress(body(1))):
        assert codec.decode_one(COMPRESSED + packed) == Note(1, "1 " * 5000)
    assert max(one.memory_size() for one in framing._idle_decompressors) < 1 << 20
