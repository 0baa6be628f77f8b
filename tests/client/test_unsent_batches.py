"""Closing a client reports the batch writers outside a `with` block that were not flushed."""

import asyncio
import contextlib
import dataclasses
import subprocess
import sys

import pytest

import pytikv
from pytikv.model import Table

pytestmark = pytest.mark.python_version

URL = "embedded://:memory:"


@dataclasses.dataclass
class Note:
    id: int


notes = Table("note", Note, key="id")
KINDS = pytest.mark.parametrize(
    ("connect", "item"), [(pytikv.RawClient.connect, (b"k", b"v")), (pytikv.connect, (notes, Note(1)))]
)


@KINDS
def test_close_reports_items_that_were_never_sent(connect, item):
    client = connect(URL)
    client.with_options(timeout=5).batch().put(*item)
    with pytest.raises(pytikv.IncompleteWrite, match="never sent"):
        client.close()
    assert "closed" in repr(client)
    client.close()
    with pytest.warns(UserWarning, match="never sent"), connect(URL, strict=False) as client:
        client.batch().put(*item)


@KINDS
def test_flushed_and_failed_batches_are_not_reported(connect, item):
    with connect(URL) as client:
        flushed, entered = client.batch(), client.batch()
        flushed.put(*item)
        flushed.flush()
        entered.put(*item)
        with contextlib.suppress(ZeroDivisionError), entered:
            raise ZeroDivisionError


@KINDS
def test_the_error_of_the_block_is_not_replaced(connect, item):
    with contextlib.suppress(ZeroDivisionError), connect(URL) as client:
        client.batch().put(*item)
        raise ZeroDivisionError
    assert "closed" in repr(client)


def test_an_asyncio_client_reports_them_too():
    async def forget(error):
        async with await pytikv.AsyncRawClient.connect(URL) as kv:
            await kv.batch().put(b"k", b"v")
            if error:
                raise error

    with pytest.raises(pytikv.IncompleteWrite, match="never sent"):
        asyncio.run(forget(None))
    with pytest.raises(ZeroDivisionError):
        asyncio.run(forget(ZeroDivisionError()))


@pytest.mark.long
@pytest.mark.parametrize("end", ["", "del kv"])
def test_a_script_that_never_closes_its_client_is_told(end):
    script = f"import pytikv; kv = pytikv.RawClient.connect({URL!r}); kv.batch().put(b'k', b'v'); {end}"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=True)
    assert done.stderr.count("never sent") == 1
