"""The order-preserving byte encoding: vectors of TiKV's tests, order, round trip, malformed input."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.codec import memcomparable


@pytest.mark.parametrize(
    ("plain", "encoded"),
    [
        (b"", "0000000000000000f7"),
        (b"\x01\x02\x03", "0102030000000000fa"),
        (b"\x01\x02\x03\x00", "0102030000000000fb"),
        (b"\x01\x02\x03\x04\x05\x06\x07\x08", "0102030405060708ff0000000000000000f7"),
        (b"\x00" * 9, "0000000000000000ff0000000000000000f8"),
    ],
)
def test_published_vectors(plain: bytes, encoded: str) -> None:
    assert memcomparable.encode(plain).hex() == encoded
    assert memcomparable.decode(bytes.fromhex(encoded)) == (plain, b"")


@given(st.binary(max_size=90), st.binary(max_size=90))
def test_encoding_keeps_the_order(a: bytes, b: bytes) -> None:
    assert (memcomparable.encode(a) < memcomparable.encode(b)) == (a < b)


@given(st.binary(max_size=200), st.binary(max_size=10))
def test_decoding_returns_the_remaining_bytes(data: bytes, rest: bytes) -> None:
    assert memcomparable.decode(memcomparable.encode(data) + rest) == (data, rest)


@pytest.mark.parametrize("byte", [b"\xff", b"\x00", None])
def test_keys_of_each_length_are_encoded_group_by_group(byte: bytes | None) -> None:
    for size in range(200):
        data = bytes(range(size)) if byte is None else byte * size
        groups = [data[at : at + 8] for at in range(0, size + 1, 8)]
        encoded = b"".join(group.ljust(8, b"\0") + bytes([0xF7 + len(group)]) for group in groups)
        assert memcomparable.encode(data) == encoded
        assert memcomparable.decode(encoded + data) == (data, data)
        with pytest.raises(ValueError, match="truncated"):
            memcomparable.decode(encoded[:-1])


@given(st.binary(max_size=40))
def test_any_bytes_decode_or_raise(data: bytes) -> None:
    try:
        plain, rest = memcomparable.decode(data)
    except ValueError:
        return
    assert memcomparable.encode(plain) + rest == data


def test_an_empty_border_stays_empty() -> None:
    assert memcomparable.encode_border(b"") == b""
    assert memcomparable.decode_border(b"") == b""
    with pytest.raises(ValueError, match="after its encoding"):
        memcomparable.decode_border(memcomparable.encode(b"a") + b"x")


@pytest.mark.long
@given(st.lists(st.binary(max_size=20), min_size=1, max_size=4), st.integers(0, 26), st.binary(max_size=10))
def test_decoding_many_at_once_accepts_the_same_as_decoding_each(keys, at, damage):
    encodings = [memcomparable.encode(key) for key in keys]
    assert memcomparable.decode_all(encodings) == keys
    encodings[0] = encodings[0][:at] + damage + encodings[0][at + 1 :]
    found = memcomparable.decode_all(encodings)
    assert found is None or [memcomparable.encode(key) for key in found] == encodings


def test_many_keys_are_encoded_like_single_ones() -> None:
    keys = [bytes(range(size)) for size in range(80)]
    for prefix in (b"", b"x\0\0\0"):
        assert memcomparable.encode_all(prefix, keys) == [memcomparable.encode(prefix + key) for key in keys]
