"""Columns give the same pairs as protobuf's own classes, or leave the response to them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.codec.columns import decode_columns
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb


@given(st.dictionaries(st.binary(max_size=3), st.binary(max_size=2), max_size=5), st.booleans())
def test_pairs_are_never_lost_or_shifted(pairs, is_raw):
    kvs = [kvrpcpb.KvPair(key=key, value=value) for key, value in pairs.items()]
    data = (kvrpcpb.RawScanResponse(kvs=kvs) if is_raw else kvrpcpb.ScanResponse(pairs=kvs)).SerializeToString()
    found = decode_columns(data, min(pairs, default=b"a"))
    if found is None:
        assert b"" in pairs or len(set(map(bool, pairs.values()))) == 2
    else:
        assert list(found.pairs(0)) == list(pairs.items())
        assert [key for key, _ in found.pairs(1)] == [key[1:] for key in pairs]


@pytest.mark.parametrize("fields", [{"error": {}}, {"region_error": {}}, {"pairs": [{"key": b"k"}, {"error": {}}]}])
def test_errors_are_left_to_the_usual_class(fields):
    assert decode_columns(kvrpcpb.ScanResponse(**fields).SerializeToString(), b"a") is None


def test_invalid_protobuf_is_left_to_the_usual_class():
    assert decode_columns(b"\x12\x05\x12", b"a") is None
