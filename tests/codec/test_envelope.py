"""The hand-written encoder and decoder of BatchCommands, compared with protobuf, and with malformed input."""

import contextlib
import tracemalloc
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.codec import envelope
from pytikv.proto import kvrpcpb_pb2, tikvpb_pb2

ids = st.integers(0, (1 << 64) - 1) | st.integers(0, 300)
bodies = st.binary(max_size=40) | st.sampled_from([b"", b"x" * 127, b"x" * 128, b"x" * 2047, b"x" * 2048, b"x" * 20000])
SLOTS = {13: "RawGet", 15: "RawPut", 17: "RawDelete", 255: "Empty"}


@pytest.mark.long
@given(st.lists(st.tuples(st.sampled_from([13, 15, 17]), bodies, ids), max_size=6))
def test_protobuf_reads_what_we_encode(items: list[tuple[int, bytes, int]]) -> None:
    commands = []
    for slot, value, ident in items:
        if slot == 15:
            request = kvrpcpb_pb2.RawPutRequest(key=b"k", value=value)
        elif slot == 13:
            request = kvrpcpb_pb2.RawGetRequest(key=value)
        else:
            request = kvrpcpb_pb2.RawDeleteRequest(key=value)
        commands.append((slot, request.SerializeToString(), ident))
    parsed = tikvpb_pb2.BatchCommandsRequest.FromString(envelope.encode(commands))
    assert list(parsed.request_ids) == [ident for _, _, ident in items]
    for entry, (slot, body, _) in zip(parsed.requests, commands, strict=True):
        assert entry.WhichOneof("cmd") == SLOTS[slot]
        assert getattr(entry, SLOTS[slot]).SerializeToString() == body


@given(st.sampled_from([1, 13, 16, 255]), bodies, ids)
def test_one_command_is_encoded_like_a_batch_of_one(slot: int, body: bytes, ident: int) -> None:
    assert envelope.encode_one(slot, body, ident) == envelope.encode([(slot, body, ident)])


@given(st.sampled_from([1, 13, 16]), bodies, bodies, ids)
def test_a_tail_belongs_to_the_body(slot: int, body: bytes, tail: bytes, ident: int) -> None:
    assert envelope.encode_one(slot, body, ident, tail) == envelope.encode_one(slot, body + tail, ident)


def feedback_of(data: bytes) -> bytes | None:
    return envelope.split(data)[3]


def read(decode: Callable[[bytes, int], list[envelope.Command]], data: bytes) -> list[envelope.Command] | None:
    try:
        return decode(data, 3)
    except envelope.EnvelopeError:
        return None


@pytest.mark.long
@settings(max_examples=500)
@given(
    st.sampled_from([0, 1, 13, 15, 16, 255]), bodies, ids, st.lists(st.tuples(st.integers(0, 60), st.integers(0, 255)))
)
def test_a_single_command_is_decoded(slot: int, body: bytes, ident: int, damage: list[tuple[int, int]]) -> None:
    data = bytearray(b"abc" + envelope.encode([(slot, body, ident)]))
    assert read(envelope.decode, bytes(data)) == [(slot, body if slot else b"", ident)]
    for at, byte in damage:
        data[3 + at % (len(data) - 3)] = byte
        assert read(envelope.decode, bytes(data)) == read(envelope._decode_any, bytes(data))
    for cut in range(3, min(len(data), 60)):
        assert read(envelope.decode, bytes(data[:cut])) == read(envelope._decode_any, bytes(data[:cut]))


@pytest.mark.long
@given(
    st.lists(st.tuples(st.sampled_from([0, 13, 15, 255]), st.binary(max_size=30), ids), max_size=6),
    st.booleans(),
    st.integers(0, 1 << 62),
)
def test_we_read_what_protobuf_encodes(items: list[tuple[int, bytes, int]], feedback: bool, number: int) -> None:
    response = tikvpb_pb2.BatchCommandsResponse(transport_layer_load=number & 255, tikv_send_time_ns=number)
    for slot, value, ident in items:
        entry = response.responses.add()
        if slot == 13:
            entry.RawGet.value = value
        elif slot == 15:
            entry.RawPut.error = value.hex()
        elif slot == 255:
            entry.Empty.test_id = 7
        response.request_ids.append(ident)
    if feedback:
        response.health_feedback.store_id = 5
    data = response.SerializeToString()
    decoded = envelope.decode(data)
    assert [(c.slot, c.id) for c in decoded] == [(slot, ident) for slot, _, ident in items]
    for command, entry in zip(decoded, response.responses, strict=True):
        if command.slot:
            assert command.body == getattr(entry, SLOTS[command.slot]).SerializeToString()
    found = feedback_of(data)
    assert (found is not None) == feedback
    assert not feedback or found == response.health_feedback.SerializeToString()


@given(st.lists(st.tuples(st.sampled_from([0, 13, 300]), st.binary(max_size=9), ids), max_size=5))
def test_round_trip(items: list[tuple[int, bytes, int]]) -> None:
    want = [(slot, body if slot else b"", ident) for slot, body, ident in items]
    assert [tuple(c) for c in envelope.decode(envelope.encode(items))] == want


def test_unpacked_ids_are_decoded() -> None:
    assert envelope.decode(b"\x0a\x02\x6a\x00\x10\x05") == [(13, b"", 5)]
    # The id 16 has the same byte as the tag.
    several = b"\x0a\x02\x6a\x00" * 3 + b"\x10\x10\x10\x90\x10\x10\x05\x18\x10"
    assert [command.id for command in envelope.decode(several)] == [16, 2064, 5]
    with pytest.raises(envelope.EnvelopeError):
        envelope.decode(b"\x0a\x02\x6a\x00\x10\x80")


@pytest.mark.parametrize("packed", [b"\x80", b"\x05\x80", b"\x80" * 10 + b"\x01"])
def test_an_id_that_is_truncated_or_too_long_is_an_error(packed: bytes) -> None:
    with pytest.raises(envelope.EnvelopeError):
        envelope.split(b"\x0a\x02\x6a\x00\x12" + bytes([len(packed)]) + packed)


@pytest.mark.parametrize("ident", [b"\x01", b"\x81\x01", b"\x80"])
def test_ids_without_commands_are_refused_with_little_memory(ident: bytes) -> None:
    packed = ident * 10_000
    data = b"\x12" + envelope.varint(len(packed)) + packed
    tracemalloc.start()
    try:
        with pytest.raises(envelope.EnvelopeError):
            envelope.decode(data)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 32 * len(data)


@settings(max_examples=100)
@given(st.binary(max_size=60))
def test_garbage_raises_only_the_documented_error(data: bytes) -> None:
    for function in (envelope.decode, envelope.split):
        with contextlib.suppress(envelope.EnvelopeError):
            function(data)


@pytest.mark.parametrize("cut", range(1, 30))
def test_every_truncation_is_an_error(cut: int) -> None:
    whole = envelope.encode([(13, b"x" * 10, 300), (255, b"y" * 5, 1 << 40)])
    if cut < len(whole):
        with pytest.raises(envelope.EnvelopeError):
            envelope.decode(whole[:-cut])


@pytest.mark.long
@given(st.lists(st.tuples(bodies, ids), max_size=5), bodies)
def test_commands_with_the_same_tail(commands: list[tuple[bytes, int]], tail: bytes) -> None:
    alike = envelope.encode([(25, body, ident) for body, ident in commands], tail)
    assert alike == envelope.encode((25, body + tail, ident) for body, ident in commands)


@pytest.mark.parametrize("size", [1, 127, 128, 300, 16_383, 16_384])
def test_feedback_is_found_after_commands_of_any_size(size: int) -> None:
    commands = envelope.encode(
        (13, b'"' * size, ident) for ident in range(3)
    )  # the byte equals the tag of the feedback field
    assert feedback_of(commands) is None
    assert feedback_of(commands + b"\x22\x02\x08\x07") == b"\x08\x07"
    for cut in (1, size):
        with contextlib.suppress(envelope.EnvelopeError):
            assert feedback_of(commands[:-cut]) is None
