"""A worker is refused if it or the caller does not know which source of the job's modules it runs."""

import importlib
import os
import pickle
import subprocess
import sys
import types
import warnings

import pytest

from pytikv.errors import InvalidArgument
from pytikv.introspection.import_log import IMPORT_LOG
from pytikv.jobs.releases import CallerRelease
from tests.support.windows import posix_only

SOURCE = "X = 1\ndef change(row): return X"


@pytest.fixture
def imported(tmp_path, monkeypatch):
    """Imports a module as a new process would, and returns its function."""

    def forget():
        sys.modules.pop("job_cell", None)
        IMPORT_LOG._imported.pop("job_cell", None)

    def load(source, is_unknown):
        forget()
        (tmp_path / "job_cell.py").write_text(source)
        importlib.invalidate_caches()
        module = importlib.import_module("job_cell")
        if is_unknown:
            # So it is for a new file that was imported before pytikv.
            del IMPORT_LOG._imported["job_cell"]
            IMPORT_LOG._package_imported_at.pop("job_cell")
        return module.change

    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.syspath_prepend(tmp_path)
    yield load
    forget()


@pytest.mark.parametrize(
    ("unknown", "restarted"), [("caller", "caller"), ("worker", "worker"), ("caller and worker", "caller")]
)
def test_the_error_says_which_process_to_restart(imported, unknown, restarted):
    of_caller = CallerRelease([imported(SOURCE, "caller" in unknown)])
    imported(SOURCE, "worker" in unknown)
    with pytest.raises(InvalidArgument, match=f"another version of module job_cell.*restart the {restarted}"):
        of_caller.require_same()


def test_a_module_that_only_the_worker_has_imported_needs_a_known_source_too(imported):
    def change(row):
        return importlib.import_module("job_cell")

    imported(SOURCE, False)
    del sys.modules["job_cell"]
    of_caller = CallerRelease([change])
    imported(SOURCE, True)
    with pytest.raises(InvalidArgument, match="another version of module job_cell"):
        of_caller.require_same()


def test_a_module_that_the_job_does_not_import_may_be_unknown_to_both(imported):
    imported(SOURCE, True)
    of_caller = CallerRelease([])
    assert of_caller.warnings() == []
    imported(SOURCE, False)
    with pytest.raises(InvalidArgument, match="another version of module job_cell"):
        of_caller.require_same()


def test_a_function_of_a_session_must_be_sent_by_value(monkeypatch):
    session = types.ModuleType("job_session")
    monkeypatch.setitem(sys.modules, "job_session", session)
    exec(SOURCE, vars(session))
    assert CallerRelease([session.change], by_value=["job_session"]).warnings() == []
    with pytest.raises(InvalidArgument, match="move the job's functions and classes into a module"):
        CallerRelease([session.change]).require_same()


@pytest.fixture
def fork():
    """Forks a worker, and returns a function that sends it one job and returns its refusal, or ""."""

    def start():
        jobs, answers = os.pipe(), os.pipe()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            child = os.fork()
        if not child:
            try:
                os.close(jobs[1])
                with open(jobs[0], "rb") as file:
                    pickle.load(file).require_same()
            except Exception as error:
                os.write(answers[1], repr(error).encode())
            finally:
                os._exit(0)
        os.close(jobs[0])
        os.close(answers[1])

        def ask(of_caller):
            with open(jobs[1], "wb") as file:
                pickle.dump(of_caller, file)
            os.waitpid(child, 0)
            with open(answers[0]) as file:
                return file.read()

        return ask

    return start


@pytest.mark.process
@posix_only("Windows has no fork")
@pytest.mark.parametrize("is_session", [False, True])
@pytest.mark.parametrize(
    ("later", "changed"),
    [
        ("", None),
        ("report = [X]", None),
        ("_i = 'another cell'", None),
        ("X = 22", "X"),
        ("del X", None),
        ("len = 5", "len"),
        ("change.__code__ = (lambda row: 2).__code__", "change.__code__"),
        ("Rule.BY = 22", "Rule.BY"),
        ("Rule.__init__ = lambda self: None", "Rule.__init__"),
        # The last object may get the address of the first.
        ("RATES = None\nRATES = {'a': 22}", "RATES"),
        ("def change(row): return 2\ndef change(row): return 3", "change"),
    ],
)
def test_a_forked_worker_needs_no_source_of_what_it_has_inherited(
    imported, fork, monkeypatch, is_session, later, changed
):
    if is_session:
        monkeypatch.setitem(sys.modules, "job_cell", types.ModuleType("job_cell"))
        exec(SOURCE, vars(sys.modules["job_cell"]))
    else:
        imported(SOURCE, True)
    module = sys.modules["job_cell"]
    exec("_i = 'a cell'\nRATES = {'a': 1}\nclass Rule: BY = 1", vars(module))
    # A pool forks its workers for its first task.
    CallerRelease([module.change])
    ask = fork()
    exec(later, vars(module))
    refusal = ask(CallerRelease([module.change]))
    if changed is None:
        assert refusal == ""
    else:
        assert f"job_cell.{changed} has changed since" in refusal


@pytest.mark.process
@posix_only("Windows has no fork")
def test_a_worker_may_be_forked_from_a_notebook_before_its_first_job(fork, monkeypatch):
    notebook = types.ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", notebook)
    exec(SOURCE, vars(notebook))
    ask = fork()
    assert ask(CallerRelease([notebook.change])) == ""


SCRIPT = """
import pathlib, sys, jobs_of_shop
from pytikv.errors import InvalidArgument
from pytikv.jobs.releases import CallerRelease
def change(row): return 1
if sys.argv[1] != "nothing":
    path = pathlib.Path(sys.argv[1])
    path.write_text(path.read_text().replace("return 1", "return 2"))
try:
    CallerRelease([change]).require_same()
    print("accepted")
except InvalidArgument as error:
    print(error)
"""
DEPLOY = """
import os, pathlib, sys
pathlib.Path("main.py").write_text(sys.argv[1])
pathlib.Path("jobs_of_shop.py").write_text("import pytikv.jobs.releases\\ndef helper(): return 1")
os.execv(sys.executable, [sys.executable, "main.py", sys.argv[2]])
"""


@pytest.mark.long
@pytest.mark.process
@posix_only("exec starts another process on Windows")
@pytest.mark.parametrize(
    ("edited", "printed"),
    [("nothing", "accepted"), ("main.py", "module __main__"), ("jobs_of_shop.py", "jobs_of_shop")],
)
def test_the_modules_that_import_pytikv_are_known_although_their_files_are_newer_than_the_process(
    tmp_path, edited, printed
):
    # So it is after `git pull && exec python main.py`.
    command = [sys.executable, "-c", DEPLOY, SCRIPT, edited]
    assert printed in subprocess.check_output(command, cwd=tmp_path, text=True, timeout=100)
