"""The table of region errors is complete, and its order matters."""

import pytest

from pytikv.client.regions.errors import TABLE, Action, classify
from pytikv.errors import InvalidArgument, Overloaded, RegionUnavailable, UnsupportedByServer
from pytikv.proto import errorpb_pb2 as errorpb


def test_every_kind_has_a_row() -> None:
    kinds = {field.name for field in errorpb.Error.DESCRIPTOR.fields} - {"message"}
    assert set(TABLE) == kinds


def error_of(kind: str) -> errorpb.Error:
    error = errorpb.Error(message="text")
    getattr(error, kind).SetInParent()
    return error


@pytest.mark.parametrize("kind", sorted(TABLE))
def test_each_kind_is_found(kind: str) -> None:
    verdict = classify(error_of(kind))
    assert verdict.kind == kind
    assert verdict.rule is TABLE[kind]
    assert verdict.text
    # Retries at the same replica and region must wait first.
    if verdict.action in (Action.RETRY, Action.BUSY, Action.RELOCATE, Action.NEW_STORE):
        assert verdict.rule.wait is not None


def test_kinds_after_which_a_write_may_have_been_applied() -> None:
    kinds = {kind for kind, rule in TABLE.items() if rule.may_have_applied}
    assert kinds == {"undetermined_result", "stale_command", "region_not_found"}


def test_failures_have_their_class() -> None:
    assert classify(error_of("raft_entry_too_large")).rule.error is InvalidArgument
    assert classify(error_of("FlashbackInProgress")).rule.error is RegionUnavailable
    assert classify(error_of("disk_full")).rule.error is Overloaded


def test_several_kinds_in_one_error() -> None:
    error = error_of("not_leader")
    error.undetermined_result.SetInParent()
    assert classify(error).kind == "undetermined_result"


def test_an_incompatible_request_is_not_retried_like_a_busy_store() -> None:
    error = error_of("server_is_busy")
    error.incompatible_request.min_compatible_txn_protocol_version = 2
    verdict = classify(error)
    assert (verdict.action, verdict.rule.error) == (Action.FAIL, UnsupportedByServer)
    assert "version 2" in verdict.text


def test_texts() -> None:
    assert classify(errorpb.Error(message="Deadline is exceeded")).kind == "deadline"
    busy = errorpb.Error(message="x")
    busy.server_is_busy.reason = "deadline is exceeded"
    assert classify(busy).action is Action.NEXT_REPLICA
    assert classify(errorpb.Error(message="invalid max_ts update: 3")).action is Action.FAIL
    unknown = classify(errorpb.Error(message="TiKV is Closing"))
    assert (unknown.kind, unknown.action) == ("message", Action.NEXT_REPLICA)
    assert classify(errorpb.Error()).text


def test_a_busy_store_sets_the_wait() -> None:
    error = errorpb.Error()
    error.server_is_busy.reason = "scheduler"
    error.server_is_busy.backoff_ms = 40
    error.server_is_busy.estimated_wait_ms = 250
    assert classify(error).at_least_s == 0.25


def test_a_kind_of_a_later_version() -> None:
    future = bytes([0xFA, 0x07, 0x00])  # field 127, empty message
    verdict = classify(errorpb.Error.FromString(future))
    assert verdict.action is Action.NEXT_REPLICA
