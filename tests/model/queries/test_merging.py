"""A merge hands out pairs only as far as their order is certain, and knows which ranges need another page."""

import pytest

from pytikv.model.queries.running.ranges import OpenGroup, OpenRange


class Pages:
    """A scan in which each letter is a key."""

    def __init__(self, *pages):
        self.left = list(pages)

    @property
    def is_done(self):
        return not self.left

    async def next_page(self):
        return [(letter.encode(), b"..") for letter in self.left.pop(0)]


def fetched(source):
    with pytest.raises(StopIteration):
        source.fetch().send(None)
    return source


def opened(*pages):
    return fetched(OpenRange(Pages(*pages)))


def letters(pairs):
    return b"".join(key for key, _ in pairs).decode()


def test_a_range_keeps_its_rest_when_it_fetches():
    source = OpenRange(Pages("abc", "d", "e"))
    assert (source.held, source.can_fetch, OpenGroup([source]).running_low()) == (0, True, [source])
    assert (fetched(source).held_bytes(), source.rank()) == (9, (b"a", b""))
    assert letters(source.take(2)) == "ab"
    assert (fetched(source).held, source.held_bytes(), source.can_fetch) == (2, 6, True)
    assert [letters(source.take(most)) for most in (1, 5, None)] == ["c", "d", ""]
    assert (letters(fetched(source).take(None)), source.can_fetch) == ("e", False)
    assert not opened("", "a").can_fetch


def test_a_range_runs_low_when_half_of_its_page_is_taken():
    group = OpenGroup([opened("abcdefghij", "k")])
    assert (letters(group.take(4)), group.running_low()) == ("abcd", [])
    assert (letters(group.take(1)), group.running_low()) == ("e", group.ranges)
    assert (letters(group.take(None)), group.is_done, group.is_merged) == ("fghij", False, False)
    fetched(group.ranges[0])
    assert not group.is_done
    assert (letters(group.take(None)), group.is_done, group.running_low()) == ("k", True, [])


def test_a_merge_waits_for_a_range_that_is_used_up():
    short = opened("ad", "e")
    group = OpenGroup([opened("b"), short, opened(""), opened("cfg")])
    assert [letters(group.take(None)) for _ in range(2)] == ["abcd", ""]
    assert group.running_low() == [short]
    fetched(short)
    assert (letters(group.take(2)), group.is_done) == ("ef", False)
    assert (letters(group.take(2)), group.is_done) == ("g", True)


def test_a_merge_from_the_end():
    assert letters(OpenGroup([opened("ca"), opened("db")], reverse=True).take(None)) == "dcba"
