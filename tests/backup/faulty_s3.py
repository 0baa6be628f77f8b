"""Scenarios with an S3 server that fails on request. Both run in another process, because s3fs keeps a thread."""

import functools
import logging
import os
import re
import threading
import uuid
from pathlib import Path

import botocore.session
import pytest
from moto.server import create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import make_server

import pytikv
from pytikv.backup import BackupError, backup, list_backups, verify
from pytikv.backup.commands import listing
from pytikv.backup.folder import s3
from pytikv.backup.folder.folders import Folder
from pytikv.backup.follow import following, steps
from pytikv.backup.format import parts
from tests.backup.following import running
from tests.support.waiting import until


class Server:
    """If `fault` returns a response for a request, the request does not reach the bucket."""

    def __init__(self):
        self.fault = lambda request: None
        self.listed_keys = 0
        self._bucket = create_backend_app("s3")
        self._http = make_server("127.0.0.1", 0, self._serve, threaded=True)
        self.endpoint = f"http://127.0.0.1:{self._http.server_port}"
        threading.Thread(target=self._http.serve_forever, daemon=True).start()

    def _serve(self, environ, start_response):
        request = Request(environ)
        if (response := self.fault(request)) is not None:
            request.get_data()
        else:
            response = Response.from_app(self._bucket, environ, buffered=True)
            self.listed_keys += response.get_data().count(b"<Contents>")
        return response(environ, start_response)


def set_key(key):
    text = f"[default]\naws_access_key_id = {key}\naws_secret_access_key = dummy\n"
    Path(os.environ["AWS_SHARED_CREDENTIALS_FILE"]).write_text(text)


@functools.cache
def _server(folder):
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    for name in [name for name in os.environ if name.startswith(("AWS_", "FSSPEC_"))]:
        del os.environ[name]
    # All sessions share the parsed descriptions of the services.
    botocore.session.create_loader = functools.cache(botocore.session.create_loader)
    server = Server()
    os.environ.update(
        AWS_ENDPOINT_URL=server.endpoint,
        AWS_EC2_METADATA_DISABLED="true",
        AWS_DEFAULT_REGION="us-east-1",
        AWS_CONFIG_FILE=os.devnull,
        AWS_SHARED_CREDENTIALS_FILE=f"{folder}/credentials",
        AWS_MAX_ATTEMPTS="1",
        no_proxy="127.0.0.1",
    )
    set_key("first")
    Folder("s3://backups")._fs._fs.mkdir("backups")
    return server


def run(folder, scenario, *arguments):
    server = _server(folder)
    server.fault = lambda request: None
    set_key("first")
    name = uuid.uuid4().hex
    with pytest.MonkeyPatch.context() as patch, pytikv.connect(f"embedded://:memory:{name}") as db:
        patch.setattr(s3, "_CONFLICT_WAITS_S", (0, 0))
        db.run(lambda txn: [txn.put(b"key_%03d" % number, b"value") for number in range(30)])
        try:
            scenario(server, db, f"s3://backups/{name}", patch, *arguments)
        except pytest.fail.Exception as failure:
            raise AssertionError(str(failure)) from None


def _error(status, code):
    return Response(f"<Error><Code>{code}</Code><Message>{code}</Message></Error>", status)


def rotated_credentials(server, db, url, patch, status, code):
    def accept_only(key):
        server.fault = lambda request: None if f"={key}/" in request.headers["Authorization"] else _error(status, code)

    with Folder(url) as folder:
        folder.write("file", b"1")
        for key, call in [("second", lambda: folder.read("file", 1)), ("third", folder.files)]:
            accept_only(key)
            with pytest.raises(BackupError, match="cannot"):
                call()
            set_key(key)
            assert call()
        accept_only("rewritten")
        Path(os.environ["AWS_SHARED_CREDENTIALS_FILE"]).write_text("")
        with pytest.raises(BackupError, match="credentials"):
            folder.files()
        set_key("rewritten")
        assert folder.files()
    # A new call takes the new key even while the old one is valid.
    seen = []
    server.fault = lambda request: seen.append(request.headers["Authorization"])
    set_key("fourth")
    list_backups(url)
    assert {re.search(r"Credential=(\w+)", header)[1] for header in seen} == {"fourth"}


def missing_bucket(server, db, url, patch):
    assert list_backups(url) == []
    for call in (list_backups, listing.survey_backups):
        for wrong in ("s3://typo", "s3://typo/nightly"):
            with pytest.raises(BackupError, match="bucket does not exist"):
                call(wrong)


def failing_file(server, db, url, patch, status, methods, is_damage):
    with Folder(url) as folder:
        folder.write("file", b"1")
        folder.write("other", b"2")

        def fault(request):
            is_hit = request.path.endswith("/file") or request.args.get("prefix", "").endswith("/file/")
            return Response("from a proxy", status) if is_hit and request.method in methods else None

        server.fault = fault
        with pytest.raises(BackupError) as caught:
            folder.read("file", 1)
        assert (type(caught.value) is not BackupError) == is_damage, caught.value
        with pytest.raises(BackupError, match="is missing"):
            folder.read("absent", 1)


def conflicts(server, db, url, patch):
    left = [_error(409, "ConditionalRequestConflict"), _error(409, "OperationAborted")]
    server.fault = lambda request: left.pop() if left and request.method == "PUT" else None
    assert backup(db, url).pairs == verify(url).pairs == 30
    server.fault = lambda request: _error(409, "OperationAborted")
    with pytest.raises(BackupError, match="OperationAborted"):
        verify(url)


def follower_meets_404(server, db, url, patch):
    def fault(request):
        listings.extend(["list-type"] if "list-type" in request.args else [])
        return Response("404 page not found", 404)

    patch.setattr(following, "RETRY_AFTER_S", 0)
    patch.setattr(following, "FLUSH_EVERY_S", 0)
    patch.setattr(steps, "WAIT_S", 0.01)
    listings = []
    with running(backup, db.url, url) as follower:
        server.fault = fault
        db.run(lambda txn: txn.put(b"dock", b"south"))
        until(lambda: len(listings) > 2 or follower._future.done())
        server.fault = lambda request: None
        follower.stop()
    assert verify(url, against=db).changes == 1


def survey(server, db, url, patch):
    patch.setattr(parts, "PART_BYTES", 1)
    patch.setattr(parts, "BLOCK_PAIRS", 1)
    patch.setattr(listing, "MAX_CHECKED_PARTS", 10)
    patch.setattr(s3, "_SHORT_PAGE", 4)
    names = ["night", "night/after-parts", "night/z"]
    for name in names:
        backup(db, f"{url}/{name}")
    server.listed_keys = 0
    found = listing.survey_backups(url)
    assert found.total == 3
    assert [(info.folder, info.state) for info in found.latest] == [(f"{url}/{n}", "complete") for n in names[:0:-1]]
    assert server.listed_keys <= 3 * 2 * 4, server.listed_keys
