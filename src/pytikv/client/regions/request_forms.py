"""The forms of transactional requests that need a `Feature`, and what the client does if a store lacks it.

A request is sent in such a form only once all stores are known to have the feature. An older store might crash, or do
something else than the request means. An unknown value of an enum fails all requests on the same BatchCommands stream.

Fields that a store may skip without harm are not listed. tests/support/older_tikv.py names them, and fails a test in
which any other request of a later version reaches an older store.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.connections import rpcs
from pytikv.client.regions.features import Feature
from pytikv.client.regions.stores import StoreCache
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb


class Form(NamedTuple):
    """A form of a request that needs a feature."""

    feature: Feature
    is_used: Callable[[Any], bool]
    optional_field: str = ""
    """The field to clear if a store lacks the feature. Empty if the request cannot do without the feature."""
    is_fatal: bool = False
    """Whether the form crashes an older store. PD is then asked each time, in case a store was downgraded."""


def _always(request: object) -> bool:
    return True


def _has_no_keys(request: kvrpcpb.PessimisticRollbackRequest) -> bool:
    return not request.keys


def _forces_lock(request: kvrpcpb.PessimisticLockRequest) -> bool:
    return request.wake_up_mode == kvrpcpb.WakeUpModeForceLock


def _locks_only_if_exists(request: kvrpcpb.PessimisticLockRequest) -> bool:
    return request.lock_only_if_exists


def _takes_shared_lock(request: kvrpcpb.PessimisticLockRequest) -> bool:
    return any(mutation.op == kvrpcpb.SharedPessimisticLock for mutation in request.mutations)


def _prewrites_shared_lock(request: kvrpcpb.PrewriteRequest) -> bool:
    return any(mutation.op == kvrpcpb.SharedLock for mutation in request.mutations)


def _checks_constraint(request: kvrpcpb.PrewriteRequest) -> bool:
    return kvrpcpb.PrewriteRequest.DO_CONSTRAINT_CHECK in request.pessimistic_actions


_FORMS: Final[dict[str, Sequence[Form]]] = {
    rpcs.KV_PESSIMISTIC_LOCK.name: (
        Form(Feature.SHARED_LOCKS, _takes_shared_lock),
        Form(Feature.FORCE_LOCK, _forces_lock, optional_field="wake_up_mode"),
        Form(Feature.ONLY_IF_EXISTS, _locks_only_if_exists, optional_field="lock_only_if_exists"),
    ),
    rpcs.KV_PREWRITE.name: (
        Form(Feature.SHARED_LOCKS, _prewrites_shared_lock),
        Form(Feature.CONSTRAINT_CHECK, _checks_constraint),
    ),
    # Before 7.6, the scheduler panics: "write lock is expected" in src/storage/txn/scheduler.rs.
    rpcs.KV_PESSIMISTIC_ROLLBACK.name: (Form(Feature.REGION_ROLLBACK, _has_no_keys, is_fatal=True),),
    rpcs.KV_FLUSH.name: (Form(Feature.PIPELINED, _always),),
    rpcs.KV_BUFFER_BATCH_GET.name: (Form(Feature.PIPELINED, _always),),
}
"""The forms of each RPC, by its name."""


def possible_forms(rpc: rpcs.Rpc, request: Any) -> Sequence[Form]:
    """Return the forms that a request may have."""
    # The most frequent write, an optimistic prewrite, has none.
    if rpc is rpcs.KV_PREWRITE and not request.for_update_ts:
        return ()
    return _FORMS.get(rpc.name, ())


async def fit_to_stores(request: Any, forms: Sequence[Form], stores: StoreCache, deadline: float) -> None:
    """Let a request do without the features that a store lacks. Raises UnsupportedByServer if it needs one of them."""
    for form in forms:
        if not form.is_used(request):
            continue
        if form.is_fatal:
            await stores.refresh_all(deadline)
        if not form.optional_field:
            await form.feature.require(stores, deadline)
        elif form.feature.missing_at(stores) is not None:
            request.ClearField(form.optional_field)
