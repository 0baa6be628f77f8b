"""Our engine with the `h2` library, in memory, in both roles."""

from typing import Any

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.settings
import pytest

from pytikv.wire.http2.frames import ErrorCode, Http2Config
from pytikv.wire.http2.headers import encode_headers

REQUEST = [
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", b"/s/m"),
    (b":authority", b"a"),
    (b"x-big", b"v" * 20_000),
]
RESPONSE = [(b":status", b"200"), (b"content-type", b"application/grpc")]
TRAILERS = [(b"grpc-status", b"0")]
BODY = bytes(range(256)) * 800


class Peer:
    """An h2 connection that records events and acknowledges data."""

    def __init__(self, client: bool) -> None:
        config = h2.config.H2Configuration(client_side=client, header_encoding=False)
        self.conn = h2.connection.H2Connection(config)
        self.conn.initiate_connection()
        self.events: list[h2.events.Event] = []
        self.bodies: dict[int, bytes] = {}

    def feed(self, data: bytes) -> None:
        for event in self.conn.receive_data(data):
            self.events.append(event)
            if isinstance(event, h2.events.DataReceived):
                self.bodies[event.stream_id] = self.bodies.get(event.stream_id, b"") + event.data
                self.conn.acknowledge_received_data(event.flow_controlled_length, event.stream_id)

    def of(self, kind: type[h2.events.Event]) -> list[Any]:
        return [event for event in self.events if isinstance(event, kind)]


def carry(endpoint: Any, peer: Peer) -> None:
    while True:
        ours, theirs = endpoint.engine.data_to_send(), peer.conn.data_to_send()
        if not ours and not theirs:
            return
        if ours:
            peer.feed(ours)
        if theirs:
            endpoint.feed(theirs)


def send_all(endpoint: Any, peer: Peer, stream_id: int, body: bytes) -> None:
    while body:
        room = min(peer.conn.local_flow_control_window(stream_id), peer.conn.max_outbound_frame_size, len(body))
        peer.conn.send_data(stream_id, body[:room], pad_length=3 if room < 100 else None)
        body = body[room:]
        carry(endpoint, peer)


@pytest.mark.parametrize("table_size", [0, 4096])
def test_our_client_and_the_h2_server(make_endpoint: Any, recorder: Any, table_size: int) -> None:
    endpoint, peer = (
        make_endpoint(client=True, config=Http2Config(stream_window=70_000, connection_window=80_000)),
        Peer(False),
    )
    peer.conn.update_settings({h2.settings.SettingCodes.HEADER_TABLE_SIZE: table_size})
    carry(endpoint, peer)
    for number in range(3):
        sink = recorder()
        stream = endpoint.engine.open_stream(sink, encode_headers(REQUEST))
        endpoint.engine.send_data(stream, BODY, end_stream=True)
        carry(endpoint, peer)
        assert peer.of(h2.events.RequestReceived)[number].headers == REQUEST
        assert peer.bodies[stream.id] == BODY
        peer.conn.send_headers(stream.id, RESPONSE)
        send_all(endpoint, peer, stream.id, BODY)
        peer.conn.send_headers(stream.id, TRAILERS, end_stream=True)
        carry(endpoint, peer)
        assert sink.body == BODY
        assert sink.log[-1] == ("headers", TRAILERS, True)
    assert not endpoint.engine.streams


@pytest.mark.long
def test_our_server_and_the_h2_client(make_endpoint: Any) -> None:
    endpoint, peer = (
        make_endpoint(client=False, config=Http2Config(stream_window=70_000, connection_window=80_000)),
        Peer(True),
    )
    carry(endpoint, peer)
    for number in range(3):
        stream_id = peer.conn.get_next_available_stream_id()
        peer.conn.send_headers(stream_id, REQUEST)
        send_all(endpoint, peer, stream_id, BODY)
        peer.conn.end_stream(stream_id)
        carry(endpoint, peer)
        stream, sink = endpoint.requests[number]
        assert sink.log[0] == ("headers", REQUEST, False)
        assert sink.body == BODY
        endpoint.engine.send_headers(stream, encode_headers(RESPONSE))
        endpoint.engine.send_data(stream, BODY)
        endpoint.engine.send_headers(stream, encode_headers(TRAILERS), end_stream=True)
        carry(endpoint, peer)
        assert peer.bodies[stream_id] == BODY
        assert [event.headers for event in peer.of(h2.events.TrailersReceived)][-1] == TRAILERS
    assert not endpoint.engine.streams


def test_ping_reset_and_goaway_with_h2(make_endpoint: Any, recorder: Any) -> None:
    endpoint, peer = make_endpoint(client=True), Peer(False)
    carry(endpoint, peer)
    endpoint.engine.ping(b"12345678")
    peer.conn.ping(b"abcdefgh")
    sinks = [recorder() for _ in range(3)]
    streams = [endpoint.engine.open_stream(sink, encode_headers(REQUEST)) for sink in sinks]
    carry(endpoint, peer)
    assert endpoint.pongs == [b"12345678"]
    assert peer.of(h2.events.PingAckReceived)[0].ping_data == b"abcdefgh"
    peer.conn.reset_stream(streams[0].id, h2.errors.ErrorCodes.REFUSED_STREAM)
    endpoint.engine.reset(streams[1], ErrorCode.CANCEL)
    carry(endpoint, peer)
    assert sinks[0].resets == [("reset", ErrorCode.REFUSED_STREAM, True)]
    assert peer.of(h2.events.StreamReset)[0].error_code == h2.errors.ErrorCodes.CANCEL
    peer.conn.close_connection(last_stream_id=3)
    carry(endpoint, peer)
    assert sinks[2].resets == [("reset", 0, True)]
