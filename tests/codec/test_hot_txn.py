"""Hand-written encoders return the same bytes as protobuf.

Decoders agree with protobuf, or leave the response to protobuf.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.codec.hot_raw import UNUSUAL
from pytikv.codec.hot_txn import decode_get, encode_get
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

keys = st.one_of(st.binary(max_size=80), st.binary(min_size=120, max_size=140), st.binary(min_size=500, max_size=530))
values = st.one_of(keys, st.integers(16_380, 16_390).map(lambda size: b"v" * size))
details = st.one_of(st.just(b""), st.binary(max_size=300))
u64 = st.integers(0, (1 << 64) - 1)


@given(keys, u64, st.booleans())
def test_get(key: bytes, version: int, need_commit_ts: bool) -> None:
    expected = kvrpcpb.GetRequest(key=key, version=version, need_commit_ts=need_commit_ts)
    assert encode_get(key, version, need_commit_ts) == expected.SerializeToString()


def varint(number: int) -> bytes:
    return kvrpcpb.GetRequest(version=number).SerializeToString()[1:] or b"\x00"


def field(tag: int, data: bytes) -> bytes:
    return bytes((tag,)) + varint(len(data)) + data


@pytest.mark.long
@given(st.one_of(st.none(), values), st.one_of(st.none(), details))
def test_responses_with_and_without_details_are_read(value: bytes | None, cost: bytes | None) -> None:
    answer = kvrpcpb.GetResponse(not_found=True) if value is None else kvrpcpb.GetResponse(value=value)
    data = answer.SerializeToString() + (b"" if cost is None else field(0x32, cost))
    assert decode_get(data) == value


@given(st.binary(max_size=60))
def test_any_bytes_are_read_as_protobuf_does_or_not_at_all(data: bytes) -> None:
    read = decode_get(data)
    if read is UNUSUAL:
        return
    answer = kvrpcpb.GetResponse.FromString(data)
    assert not answer.HasField("error")
    assert not answer.HasField("region_error")
    assert read == (None if answer.not_found else answer.value)


@pytest.mark.parametrize(
    "answer",
    [
        kvrpcpb.GetResponse(error=kvrpcpb.KeyError(abort="x")),
        kvrpcpb.GetResponse(value=b"v", commit_ts=9),
        kvrpcpb.GetResponse(region_error={"message": "m"}),
    ],
)
def test_what_is_not_plain_is_left_to_protobuf(answer: kvrpcpb.GetResponse) -> None:
    assert decode_get(answer.SerializeToString()) is UNUSUAL
