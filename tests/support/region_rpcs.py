"""The RPCs that a client sends to a region, as parameters of tests."""

from pytikv.client.connections import rpcs

TO_A_REGION = {rpc.name: rpc for rpc in rpcs._ALL if rpc is not rpcs.UNSAFE_DESTROY_RANGE}
# The sender decides by the kind of a request. RawGet has a path of its own.
ONE_OF_EACH_KIND = [rpcs.RAW_GET, *{rpc.kind: rpc for rpc in TO_A_REGION.values() if rpc is not rpcs.RAW_GET}.values()]


def name_of(value):
    return getattr(value, "name", None)
