"""The routes of resource groups: the service resource_manager.ResourceManager.

Like in PD, an error is a failed call with status UNKNOWN and PD's text. On the stream of token requests, requests for
unknown groups get no response. Background work is counted and gets no tokens.

Source: PD pkg/mcs/resourcemanager/server/grpc_service.go.
"""

from __future__ import annotations

import contextlib

from pytikv.proto import resource_manager_pb2 as rmpb
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.state.resource_groups import ResourceGroups, keyspace_of
from pytikv.wire.errors import RpcError, Status

_DONE = "Success!"


def add_resource_routes(maker: RouteMaker, groups: ResourceGroups) -> None:
    """Add the calls of the service."""

    @maker.replying("resource_manager.ResourceManager/AcquireTokenBuckets")
    def acquire(request: rmpb.TokenBucketsRequest) -> rmpb.TokenBucketsResponse:
        period_s, granted = request.target_request_period_ms / 1000, []
        for one in request.requests:
            if one.is_background and one.is_tiflash:
                raise RpcError(Status.UNKNOWN, "background and tiflash cannot be true at the same time")
            with contextlib.suppress(PdError):
                groups.consume(keyspace_of(one), one.resource_group_name, one.consumption_since_last_request)
                if not one.is_background:
                    granted.append(_grant(groups, one, period_s, request.client_unique_id))
        return rmpb.TokenBucketsResponse(responses=granted)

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


def _grant(
    groups: ResourceGroups, request: rmpb.TokenBucketRequest, period_s: float, client: int
) -> rmpb.TokenBucketResponse:
    """Raises PdError if the group does not exist."""
    keyspace_id, name = keyspace_of(request), request.resource_group_name
    response = rmpb.TokenBucketResponse(resource_group_name=name)
    response.keyspace_id.value = keyspace_id
    for item in request.ru_items.request_r_u:
        grant = groups.request(keyspace_id, name, item.value, period_s, client)
        bucket = rmpb.TokenBucket(settings=rmpb.TokenLimitSettings(burst_limit=grant.burst_limit), tokens=grant.tokens)
        response.granted_r_u_tokens.add(type=item.type, granted_tokens=bucket, trickle_time_ms=grant.trickle_ms)
    return response
