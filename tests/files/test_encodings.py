"""Text is UTF-8 or has the encoding that the user names."""

import contextlib
import io
import sys

import pytest

from pytikv.errors import InvalidArgument
from pytikv.files.opening import open_source

WORDS = {"cp1250": "Dvořák", "cp1252": "José", "cp1251": "Москва", "cp932": "東京", "utf-16": "Köln", "utf-16-le": "a"}


@pytest.fixture(params=["file", "stream"])
def read(request, tmp_path, monkeypatch):
    def read(data, encoding=None):
        (path := tmp_path / "rows.csv").write_bytes(data)
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        with contextlib.closing(open_source(str(path) if request.param == "file" else "-", encoding)) as source:
            return "".join(source.lines())

    return read


@pytest.mark.parametrize("encoding", WORDS)
def test_another_encoding_than_utf_8_must_be_named(read, encoding):
    text = f"id,name\n1,{WORDS[encoding]}\n"
    line = 1 if encoding.startswith("utf-16") else 2
    with pytest.raises(InvalidArgument, match=f"line {line} is not UTF-8.*encoding=.*cp1250"):
        read(text.encode(encoding))
    assert read(text.encode(encoding), encoding) == text
    assert read(text.encode()) == read(text.encode("utf-8-sig")) == text


@pytest.mark.parametrize("lines", [0, 1, 1638, 1639, 30_000])
@pytest.mark.parametrize("end", [b"\xe9\nlast\n", b"\xc3"])
def test_the_error_has_the_line_wherever_the_buffers_end(read, lines, end):
    with pytest.raises(InvalidArgument, match=f"line {lines + 1} is not"):
        read("éé\n".encode() * lines + end)


def test_a_named_encoding_is_checked_too(read):
    with pytest.raises(InvalidArgument, match="line 3 is not utf-16"):
        read("\ufeffa\nb\n\ud800c".encode("utf-16-be", "surrogatepass"), "utf-16")
