"""An isolated subinterpreter gets an error that says so, before anything is written."""

import subprocess
import sys

import pytest

import pytikv
from tests.jobs.orders import orders, some_orders

pytestmark = pytest.mark.python_version

pytest.importorskip("concurrent.interpreters")

MESSAGE = "pytikv cannot run in an isolated subinterpreter"
CALLS = """
import asyncio, dataclasses, pytikv
from pytikv.model import Table

async def connect_async():
    await pytikv.connect_async("embedded://:memory:")

for call in (
    lambda: pytikv.connect("embedded://:memory:"),
    lambda: pytikv.RawClient.connect("embedded://:memory:"),
    lambda: asyncio.run(connect_async()),
    lambda: Table("row", dataclasses.make_dataclass("Row", [("id", int)]), key="id"),
):
    try:
        call()
    except pytikv.ConfigError as error:
        print(error, flush=True)
"""
PROGRAM = """
import contextlib, sys
from concurrent import interpreters
with contextlib.closing(interpreters.create()) as interpreter:
    interpreter.exec(sys.argv[1])
"""


@pytest.mark.long
@pytest.mark.process
def test_clients_and_tables_are_refused():
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM, CALLS], text=True, timeout=100)
    assert [line.partition(",")[0] for line in printed.splitlines()] == [MESSAGE] * 4


def test_a_job_refuses_a_pool_of_subinterpreters(db):
    from concurrent.futures import InterpreterPoolExecutor

    table = orders()
    table.put_many(db, some_orders())
    with InterpreterPoolExecutor(1) as pool, pytest.raises(pytikv.InvalidArgument, match=MESSAGE):
        table.select().backfill(db, lambda order: {"raised": 1}, executor=pool)
