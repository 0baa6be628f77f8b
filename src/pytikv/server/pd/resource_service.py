"""The routes of resource groups: the service resource_manager.ResourceManager.

Like in PD, an error is a failed call with status UNKNOWN and PD's text. On the stream of token requests, requests for
unknown groups get no response. Background work is counted and gets no tokens.

Source: PD pkg/mcs/resourcemanager/server/grpc_service.go.
"""

from __future__ import annotations

from pytikv.proto import resource_manager_pb2 as rmpb
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.route_maker import RouteMaker, decode
from pytikv.server.pd.state.resource_groups import ResourceGroups, keyspace_of
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import ServerStream, StreamHandler

_DONE = "Success!"


def add_resource_routes(maker: RouteMaker, groups: ResourceGroups) -> None:
    """Add the calls of the service."""
    maker.stream("resource_manager.ResourceManager/AcquireTokenBuckets", lambda stream: _TokenStream(groups, stream))

    @maker.plain("resource_manager.ResourceManager/ListResourceGroups")
    def list_(request: rmpb.ListResourceGroupsRequest) -> rmpb.ListResourceGroupsResponse:
        found = groups.in_keyspace(keyspace_of(request), with_stats=request.with_ru_stats)
        return rmpb.ListResourceGroupsResponse(groups=found)

    @maker.plain("resource_manager.ResourceManager/GetResourceGroup")
    def get(request: rmpb.GetResourceGroupRequest) -> rmpb.GetResourceGroupResponse:
        found = groups.get(keyspace_of(request), request.resource_group_name, with_stats=request.with_ru_stats)
        return rmpb.GetResourceGroupResponse(group=found)

    @maker.plain("resource_manager.ResourceManager/AddResourceGroup", writes=True)
    def add(request: rmpb.PutResourceGroupRequest) -> rmpb.PutResourceGroupResponse:
        groups.add(request.group)
        return rmpb.PutResourceGroupResponse(body=_DONE)

    @maker.plain("resource_manager.ResourceManager/ModifyResourceGroup", writes=True)
    def modify(request: rmpb.PutResourceGroupRequest) -> rmpb.PutResourceGroupResponse:
        groups.modify(request.group)
        return rmpb.PutResourceGroupResponse(body=_DONE)

    @maker.plain("resource_manager.ResourceManager/DeleteResourceGroup", writes=True)
    def delete(request: rmpb.DeleteResourceGroupRequest) -> rmpb.DeleteResourceGroupResponse:
        groups.delete(keyspace_of(request), request.resource_group_name)
        return rmpb.DeleteResourceGroupResponse(body=_DONE)


class _TokenStream(StreamHandler):
    """Responds to each message of token requests at once, in order."""

    def __init__(self, groups: ResourceGroups, stream: ServerStream) -> None:
        self._groups = groups
        self._stream = stream

    def on_message(self, message: bytes) -> None:
        asked = decode(rmpb.TokenBucketsRequest, message)
        answer = rmpb.TokenBucketsResponse()
        for request in asked.requests:
            granted = self._serve(request, asked.target_request_period_ms / 1000, asked.client_unique_id)
            if granted is not None:
                answer.responses.append(granted)
        self._stream.send(answer.SerializeToString())

    def on_half_close(self) -> None:
        self._stream.finish()

    def _serve(self, request: rmpb.TokenBucketRequest, period_s: float, client: int) -> rmpb.TokenBucketResponse | None:
        keyspace_id, name = keyspace_of(request), request.resource_group_name
        if request.is_background and request.is_tiflash:
            raise RpcError(Status.UNKNOWN, "background and tiflash cannot be true at the same time")
        try:
            self._groups.consume(keyspace_id, name, request.consumption_since_last_request)
            if request.is_background:
                return None
            response = rmpb.TokenBucketResponse(resource_group_name=name)
            response.keyspace_id.value = keyspace_id
            for item in request.ru_items.request_r_u:
                grant = self._groups.request(keyspace_id, name, item.value, period_s, client)
                response.granted_r_u_tokens.add(
                    type=item.type,
                    granted_tokens=rmpb.TokenBucket(
                        settings=rmpb.TokenLimitSettings(burst_limit=grant.burst_limit), tokens=grant.tokens
                    ),
                    trickle_time_ms=grant.trickle_ms,
                )
        except PdError:
            return None
        return response
