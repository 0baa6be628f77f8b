"""The commands against an S3 server on loopback. They run in other processes, because s3fs keeps a thread for ever."""

import contextlib
import json
import os
import subprocess
import sys
import urllib.request

import pyrage
import pytest

from tests.backup.following import Process
from tests.backup.running import cron_job_commands

pytestmark = pytest.mark.process

# The libraries create many lasting objects, so these short processes run without the cycle collector.
SERVER = """
import gc, logging, sys
gc.disable()
from moto.server import ThreadedMotoServer
logging.getLogger("werkzeug").setLevel(logging.ERROR)
server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
server.start()
print(server.get_host_and_port()[1], flush=True)
sys.stdin.read()
"""
# Importing the libraries takes longer than a command, so one process runs many. Each gets a new file system,
# but they share the parsed descriptions of the services.
COMMANDS = """
import functools, gc, json, sys
gc.disable()
import botocore.session
from typer.testing import CliRunner
from pytikv.tools.cli.commands import make_app
botocore.session.create_loader = functools.cache(botocore.session.create_loader)
for words, variables in map(json.loads, sys.stdin):
    done = CliRunner().invoke(make_app(words[0]), words, env=variables, catch_exceptions=False)
    print(json.dumps([done.exit_code, done.stdout, done.stderr]), flush=True)
"""
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
SECRET = "dummy-secret-of-the-test"


class S3:
    def __init__(self, endpoint, environment):
        self._endpoint = endpoint
        self.environment = environment | {"AWS_ENDPOINT_URL": endpoint, "FSSPEC_S3_ENDPOINT_URL": endpoint}
        self._commands = subprocess.Popen([sys.executable, "-c", COMMANDS], env=self.environment, **PIPES)

    def close(self):
        with self._commands:
            self._commands.kill()

    def request(self, method, path, body=b""):
        request = urllib.request.Request(self._endpoint + path, body, {"Content-Type": "text/plain"}, method=method)
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60).close()

    def run(self, *words, **variables):
        print(json.dumps([words, variables]), file=self._commands.stdin, flush=True)
        return subprocess.CompletedProcess(words, *json.loads(self._commands.stdout.readline()))

    def run_alone(self, *words):
        """Run a command in its own process, which also shows what the libraries print at the exit."""
        command = [sys.executable, "-m", "pytikv", *words]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=100)


@pytest.fixture(scope="module")
def s3():
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "FSSPEC_"))}
    environment |= {
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": "dummy-key",
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "no_proxy": "127.0.0.1",
    }
    with subprocess.Popen([sys.executable, "-c", SERVER], env=environment, **PIPES) as server:
        try:
            with contextlib.closing(S3(f"http://127.0.0.1:{int(server.stdout.readline())}", environment)) as s3:
                s3.request("PUT", "/backups")
                yield s3
        finally:
            server.kill()


def test_back_up_and_restore(s3, data, keyspaces):
    source, target = data.filled(keyspaces()), keyspaces()
    # Web consoles create a folder as an empty object.
    s3.request("PUT", "/backups/shop/night/")
    for command, url in [("backup", source), ("restore", target)]:
        done = s3.run(command, "s3://backups/shop/night", "--url", url, "--json")
        assert done.returncode == 0, done.stderr
        assert json.loads(done.stdout)["pairs"] == 262
    assert data.both(target) == data.both(source)
    done = s3.run("backup", "s3://backups/shop", "--url", source)
    assert (done.returncode, "holds other files, such as 'night'" in done.stderr) == (1, True)


@pytest.mark.long
def test_the_cron_job_runs_as_written(s3, data, keyspaces):
    source = data.filled(keyspaces())
    for pod in ("monday", "tuesday"):
        for words in cron_job_commands(pod):
            done = s3.run(*words, PYTIKV_URL=source)
            assert done.returncode == 0, done.stderr
    done = s3.run("backups", "s3://backups/shop/nightly", "--prune", "--keep", "1", "--yes")
    assert "s3://backups/shop/nightly/monday\tdeleted" in done.stdout
    assert "monday" not in s3.run("backups", "s3://backups").stdout
    assert s3.run("verify", "s3://backups/shop/nightly/tuesday", "--against", source).returncode == 0


@pytest.mark.long
def test_credentials_as_storage_options(s3, keyspaces):
    program = """
import gc, os, sys
gc.disable()
from pytikv.backup import backup, list_backups
options = {"key": os.environ.pop("AWS_ACCESS_KEY_ID"), "secret": os.environ.pop("AWS_SECRET_ACCESS_KEY")}
backup(sys.argv[1], "s3://backups/options/night", storage_options=options)
assert len(list_backups("s3://backups/options", storage_options=options)) == 1
"""
    subprocess.run([sys.executable, "-c", program, keyspaces()], env=s3.environment, check=True, timeout=100)


@pytest.mark.long(on_tikv=True)
def test_an_empty_shell_variable_is_refused(s3, keyspaces):
    done = s3.run("backup", "s3://backups//night", "--url", keyspaces())
    assert (done.returncode, "is a shell variable empty?" in done.stderr) == (2, True)


@pytest.mark.long(on_tikv=True)
def test_a_missing_bucket_is_not_created(s3, keyspaces):
    done = s3.run_alone("backup", "s3://typo/night", "--url", keyspaces())
    assert done.returncode == 1
    assert done.stderr == "error: cannot list s3://typo/night: The specified bucket does not exist (HTTP 404)\n"


@pytest.mark.long
def test_a_password_in_the_url_is_not_shown(s3):
    done = s3.run_alone("verify", "s3://me:hunter2@backups/night")
    assert done.returncode == 1
    assert "s3://***@backups/night" in done.stderr
    assert "hunter2" not in done.stderr


@pytest.mark.long
def test_wrong_credentials(s3, keyspaces):
    # From now on the server checks credentials, and knows none.
    s3.request("POST", "/moto-api/reset-auth", b"0")
    try:
        done = s3.run_alone("backup", "s3://backups/other", "--url", keyspaces())
    finally:
        s3.request("POST", "/moto-api/reset-auth", b"inf")
    assert done.returncode == 1
    assert done.stderr.startswith("error: cannot list s3://backups/other: The AWS Access Key Id you provided does not")
    assert SECRET not in done.stderr


@pytest.mark.long
def test_an_encrypted_log_continues_after_a_kill(s3, data, keyspaces, tmp_path):
    source, target, folder = data.filled(keyspaces(), txn=5, raw=0), keyspaces(), "s3://backups/logs/week"
    key = pyrage.x25519.Identity.generate()
    (tmp_path / "key.txt").write_text(str(key))
    words = ("backup", folder, "--url", source, "--encrypt-to", key.to_public())
    with Process(tmp_path / "backup", *words, environment=s3.environment) as follower:
        follower.wait_for()
        follower.kill()
        data.put(source, {b"key_0001": None, b"new": b"1"})
        follower.start()
        follower.wait_for()
        follower.stop()
    assert "the log reaches up to" in s3.run("verify", folder).stdout
    done = s3.run("restore", folder, "--to", "latest", "--url", target, "--identity", str(tmp_path / "key.txt"))
    assert done.returncode == 0, done.stderr
    assert data.txn(target) == data.txn(source)
