"""If responses are too large to arrive in time, the client requests smaller responses."""

from typing import Any

import pytest

from pytikv.errors import TikvError
from pytikv.wire.errors import RpcError, Status

KEYS = [b"k%02d" % n for n in range(40)]


@pytest.fixture(params=["cold", "warm"])
def kv(request: pytest.FixtureRequest, model: Any) -> Any:
    client = model.client()
    if request.param == "warm":
        client.get(b"warm")
    model.data.update(dict.fromkeys(KEYS, b"v"))

    def fault(address: str, name: str, request: Any) -> Any:
        count = request.limit if name == "RawScan" else len(request.keys)
        if count <= 12:
            return None
        model.rt.clock += 5.0
        return RpcError(Status.DEADLINE_EXCEEDED, "no answer within the deadline")

    model.fault = fault
    return client


@pytest.mark.parametrize("reverse", [False, True])
def test_scans_ask_for_fewer_pairs(kv: Any, reverse: bool) -> None:
    found = kv.scan(reverse=reverse, batch_size=40)
    assert [key for key, _ in found] == (KEYS[::-1] if reverse else KEYS)


def test_batches_ask_for_fewer_keys(kv: Any) -> None:
    assert kv.batch_get(KEYS) == dict.fromkeys(KEYS, b"v")


def test_a_store_that_never_responds(model: Any, kv: Any) -> None:
    def fault(address: str, name: str, request: Any) -> Any:
        model.rt.clock += 5.0
        return RpcError(Status.DEADLINE_EXCEEDED, "no answer within the deadline")

    model.fault = fault
    began = model.rt.now()
    for operation in (lambda: kv.scan(), lambda: kv.batch_get(KEYS)):
        with pytest.raises(TikvError) as caught:
            operation()
        assert caught.value.retryable
    assert model.rt.now() - began < 2 * 35
