"""What `heat` concludes, and that it says so if it cannot know."""

import pytest

from pytikv.tools.heat.hottest import hottest
from tests.tools.heat.scenes import Pd, border, recorded, table

ROWS = [border("order", 0), *(border("order", 0, n) for n in (100, 200, 300))]
BORDERS = [border("order", "day"), *ROWS, border("order", 2)]
ORDERS = table("order", "day")


def found(parts, *pds, keyspace=""):
    recording = recorded(parts, *pds)
    return hottest(recording.history, recording.atlas, keyspace)


@pytest.mark.parametrize(
    ("traffic", "label", "shape", "finding", "advice"),
    [
        ({ROWS[3]: (9000, 0), ROWS[1]: (1000, 0)}, "order (rows)", "end", "90% of it is in region 6", "`shards=16`"),
        ({ROWS[1]: (9000, 0)}, "order (rows)", "inside", "the keys from 100 up to 200", "split-region 4"),
        ({ROWS[3]: (0, 9000)}, "order (rows)", "end", "the keys from 300 to the end", 'replica_read="mixed"'),
        ({BORDERS[0]: (9000, 0)}, "order (index day)", "whole", "All these keys", "If the indexed values are"),
        (dict.fromkeys(ROWS, (500, 0)), "order (rows)", "spread", "The busiest has 25%", ""),
        ({ROWS[3]: (900, 0)}, "order (rows)", "end", "100% of it", ""),
        ({b"": (9000, 0)}, "other keys", "inside", "region 1 on store 7", "`Counter`"),
    ],
)
def test_the_shape_of_the_traffic_decides_the_advice(traffic, label, shape, finding, advice):
    (one,) = found(ORDERS, Pd(BORDERS, traffic))
    assert (str(one.label), one.shape, one.share) == (label, shape, 1.0)
    assert finding in one.finding
    assert advice in one.advice
    assert bool(advice) == bool(one.advice)


def test_a_hot_end_is_found_while_it_moves_into_new_regions():
    pds = [Pd([*ROWS[: n + 1], BORDERS[-1]], {ROWS[n]: (6000, 0)}) for n in (1, 2, 3)]
    (one,) = found(ORDERS, *pds)
    assert (one.shape, one.rate, one.span.start) == ("end", 6000, ROWS[3])


def test_writes_that_walk_through_the_keys_are_not_blamed_on_one_region():
    borders = [border("order", 0, n) for n in range(5)]
    (one,) = found(ORDERS, *(Pd(borders, {start: (6000, 0)}) for start in borders[:4]))
    assert one.finding.startswith("It moves from region to region. Last, 100% of it was in region 5")
    assert one.advice.endswith("`shards=16`, and run `pytikv table split` for it.")


def test_a_region_with_several_tables_names_them_all():
    parts = table("order", keyspace="shop") + table("user", "email", keyspace="shop")
    (one,) = found(parts, Pd([], {b"": (9000, 0)}))
    assert str(one.label) == "shop: order, user"
    assert "contains order (rows), user (index email), user (rows). PD does not tell which" in one.finding
    assert "`PYTIKV_KEYSPACE=shop pytikv table split order; PYTIKV_KEYSPACE=shop pytikv table split user`" in one.advice
    (one,) = found(parts, Pd([], {b"": (9000, 0)}), keyspace="shop")
    assert "`pytikv table split order; pytikv table split user`" in one.advice


def test_a_split_that_has_happened_is_not_advised():
    one, _ = found(ORDERS, Pd([], {b"": (9000, 0)}), Pd(BORDERS, {ROWS[1]: (1000, 0)}))
    assert (one.shape, one.advice) == ("shared", "The region has been split since.")


def test_shards_in_one_region_need_a_split():
    parts = table("order", shards=8)
    (one,) = found(parts, Pd([parts[0].start, parts[1].start], {parts[0].start: (9000, 0)}))
    assert one.advice == "Its 8 shards help only in separate regions: `pytikv table split order`."
    third = border("order", 0, 259, "a")
    (one,) = found(parts, Pd([parts[0].start, third], {third: (9000, 0)}))
    assert "from (shard 3, 'a') to the end" in one.finding
    assert "shards=" not in one.advice
