"""`lower` and `casefold` give the results of Python 3.11 in every Python."""

import itertools
import zlib

import pytest

from pytikv.model.records import letter_case

SIGMA = "\N{GREEK CAPITAL LETTER SIGMA}"
ASSIGNED = [*range(0xD800), *range(0xE000, 0x20000), *range(0xE0000, 0xE1000)]
"""The other planes have only ideographs and private characters."""


def test_the_capitals_of_later_versions_stay():
    # Unicode 16 has added these, the first as the capital of an old letter.
    text = "\ua7cb\u1c89\U00010d50"
    assert letter_case.lower(f"É{text}") == letter_case.casefold(f"É{text}") == f"é{text}"


def test_a_sigma_depends_on_its_neighbours():
    for letters in itertools.product([SIGMA, "A", "'", " ", "İ", "ß", "\u0345"], repeat=4):
        text = "".join(letters)
        assert (letter_case.lower(text), letter_case.casefold(text)) == (text.lower(), text.casefold())


@pytest.mark.long
def test_every_character_gives_the_result_of_unicode_14():
    text = "".join(f"{letter}{SIGMA} A{letter}{SIGMA} " for letter in map(chr, ASSIGNED))
    # The checksums are those of `str.lower` and `str.casefold` in Python 3.11.
    assert zlib.crc32(letter_case.lower(text).encode()) == 0xB8565C1A
    assert zlib.crc32(letter_case.casefold(text).encode()) == 0x132E0F40
