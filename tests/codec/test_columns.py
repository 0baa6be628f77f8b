"""Columns give the same pairs as protobuf's own classes, or leave the response to them."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pytikv.codec.columns import Columns, decode_batch, decode_columns, values_of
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


@pytest.mark.long
@given(st.integers(0, 4), st.booleans(), st.booleans(), st.integers(0, 1), st.slices(5))
def test_a_page_behaves_like_the_list_of_its_pairs(count, has_values, is_decoded, prefix_size, part):
    stored = [(b"k%d" % at, b"v%d" % at if has_values else b"") for at in range(count)]
    found = Columns([key for key, _ in stored], [value for _, value in stored if value])
    page = (decode_columns(encoded(stored), b"k") if is_decoded else found).pairs(prefix_size)
    wanted = [(key[prefix_size:], value) for key, value in stored]
    assert (len(page), list(page), list(page), page[part]) == (count, wanted, wanted, wanted[part])
    assert [page[at] for at in range(-count, count)] == wanted * 2
    assert values_of(page) == values_of(wanted) == [value for _, value in wanted]
    for at in (-count - 1, count):
        with pytest.raises(IndexError):
            page[at]


@pytest.mark.parametrize("fields", [{"error": {}}, {"region_error": {}}, {"pairs": [{"key": b"k"}, {"error": {}}]}])
def test_errors_are_left_to_the_usual_class(fields):
    assert decode_columns(kvrpcpb.ScanResponse(**fields).SerializeToString(), b"a") is None


def test_invalid_protobuf_is_left_to_the_usual_class():
    assert decode_columns(b"\x12\x05\x12", b"a") is None


# --- batches ----------------------------------------------------------------------------------------------------------

RESPONSES = [kvrpcpb.RawBatchGetResponse, kvrpcpb.BatchGetResponse]
DETAILS = b"\x22\x04\x0a\x02\x08\x01"
UNKNOWN_FIELD = b"\xa2\x06\x03\x12\x01z"
LIKE_FRAMING = st.sampled_from([b"\x0a\x00", b"\x12\x01k", b"\x1a\x01v", b"\x12\x06\x12\x01k\x1a\x01v", DETAILS])


def encoded(pairs, response=kvrpcpb.BatchGetResponse):
    return response(pairs=[kvrpcpb.KvPair(key=key, value=value) for key, value in pairs]).SerializeToString()


@given(st.dictionaries(st.binary(min_size=1, max_size=140), st.binary(min_size=1, max_size=300), max_size=6))
def test_pairs_of_any_size_are_read_with_or_without_details(pairs):
    expected = (list(pairs), list(pairs.values()))
    requested = [b"missing", *reversed(pairs)]
    assert decode_batch(encoded(pairs.items(), kvrpcpb.RawBatchGetResponse), requested) == expected
    assert decode_batch(encoded(pairs.items()) + DETAILS, requested) == expected


@given(st.dictionaries(LIKE_FRAMING, LIKE_FRAMING, max_size=4), st.sampled_from([0, 0x1A12, 1 << 63]))
def test_further_fields_and_values_that_look_like_fields_change_nothing(pairs, commit_ts):
    kvs = [kvrpcpb.KvPair(key=key, value=value, commit_ts=commit_ts) for key, value in pairs.items()]
    data = kvrpcpb.BatchGetResponse(pairs=kvs).SerializeToString() + DETAILS + UNKNOWN_FIELD
    assert decode_batch(data, [b"other"]) == (list(pairs), list(pairs.values()))
    assert list(decode_columns(data, b"a").pairs(0)) == list(pairs.items())


def test_the_requested_keys_are_reused():
    requested = [b"b", b"a"]
    keys, values = decode_batch(encoded([(b"b", b"1"), (b"a", b"22")]), requested)
    assert keys is requested
    assert values == [b"1", b"22"]


@given(st.dictionaries(st.binary(max_size=1), st.none() | st.binary(max_size=1), max_size=4))
@example({b"": b""})
@example({b"": b"v", b"k": b""})
@example({b"a": b"", b"b": b""})
def test_empty_keys_and_values_are_never_misread(stored):
    pairs = [(key, value) for key, value in stored.items() if value is not None]
    read = decode_batch(encoded(pairs), list(stored))
    assert read is None or list(zip(*read, strict=True)) == pairs


@pytest.mark.parametrize("response", RESPONSES)
def test_errors_of_a_batch_are_left_to_the_usual_class(response):
    pair = kvrpcpb.KvPair(key=b"k", value=b"v")
    # An error without fields counts too.
    failures = [{"region_error": {}}, {"pairs": [pair, {"error": {}}]}, {"pairs": [{"key": b"k", "error": {}}]}]
    if response is kvrpcpb.BatchGetResponse:
        failures.append({"pairs": [pair], "error": {}})
    for failure in failures:
        assert decode_batch(response(**failure).SerializeToString(), [b"k"]) is None


def test_a_truncated_response_is_left_to_the_usual_class():
    data = encoded([(b"key", b"value")])
    for size in range(1, len(data)):
        assert decode_batch(data[:size], [b"key"]) is None
