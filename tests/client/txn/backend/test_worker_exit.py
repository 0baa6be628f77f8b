"""A worker of `multiprocessing` finishes the background work of its clients, as a program does."""

import multiprocessing
import subprocess
import sys

import pytest

PROGRAM = """
import multiprocessing
import sys
import pytikv
from pytikv.client.txn.backend import background

# The job begins so late that an exit which does not wait always drops it.
background.GATHER_S = 0.2
background.EXIT_S = 60
db = pytikv.TransactionClient.connect(sys.argv[1], api_version=2, breaker=True)

def commit():
    db.run(lambda txn: txn.batch_put({b"a": b"1", b"b": b"1"}), one_pc=False)

if __name__ == "__main__":
    worker = multiprocessing.get_context(sys.argv[2]).Process(target=commit)
    worker.start()
    worker.join()
    sys.exit(worker.exitcode)
"""


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_worker_leaves_no_locks(new_place, tmp_path, method):
    if method not in multiprocessing.get_all_start_methods():
        pytest.skip("Windows cannot fork")
    place, program = new_place("served v2"), tmp_path / "program.py"
    program.write_text(PROGRAM)
    subprocess.run([sys.executable, program, place.url, method], timeout=120, check=True)
    with place.connect() as db:
        assert not db.list_locks()
        assert db.snapshot().get(b"b") == b"1"
