"""`ServerProcess` takes the API version in the form that clients take it."""

from pytikv.testing import ServerProcess


def test_the_api_version_may_be_a_number():
    with ServerProcess(api_version=2) as server, server.client() as kv:
        assert kv.config.api_version == 2
        kv.put(b"k", b"v")
        server.clear()
        assert kv.get(b"k") is None
