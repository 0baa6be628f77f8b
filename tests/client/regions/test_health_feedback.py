"""Stores that report that they are slow are avoided."""

import pytest

from pytikv.client.regions.health_feedback import AVOIDED_S, SLOW_SCORE, take_feedback
from pytikv.client.regions.stores import StoreCache
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb


def said(store_id: int, score: int) -> bytes:
    return kvrpcpb.HealthFeedback(store_id=store_id, feedback_seq_no=1, slow_score=score).SerializeToString()


@pytest.fixture
def stores(fake_rt) -> StoreCache:
    stores = StoreCache(fake_rt, None, None)  # type: ignore[arg-type]  # nobody is asked here
    stores.entry(1)
    return stores


@pytest.mark.parametrize("score", [SLOW_SCORE, 100])
def test_a_slow_store_is_avoided_for_a_time(fake_rt, stores, score: int) -> None:
    take_feedback(stores, said(1, score), fake_rt.now())
    assert stores.entry(1).is_avoided(fake_rt.now() + AVOIDED_S - 0.1)
    assert not stores.entry(1).is_avoided(fake_rt.now() + AVOIDED_S)
    assert not stores.entry(1).needs_probe(fake_rt.now() + AVOIDED_S)


@pytest.mark.parametrize("data", [said(1, SLOW_SCORE - 1), said(1, 1), said(1, -1), b"", b"\x08", b"\xff" * 20])
def test_other_feedback_changes_nothing(fake_rt, stores, data: bytes) -> None:
    take_feedback(stores, data, fake_rt.now())
    assert not stores.entry(1).is_avoided(fake_rt.now())


def test_feedback_of_unknown_stores_is_ignored(fake_rt, stores) -> None:
    take_feedback(stores, said(99, 100), fake_rt.now())
    assert [store.id for store in stores.entries()] == [1]
