"""What a month-old log on S3 costs: CPU time and peak memory of `backups`, a restart, `verify` and `restore --to`.

The log has one small change every five seconds, 518,400 segments in all. Writing them singly would take an hour. So
this packs each 64 as a follower does, lets the follower's own merger do the rest in a local folder, and uploads the
result. The newest segments stay single, as many as a follower ever leaves. The timestamps lie close together, so that
a real follower can continue the log. Each command is measured as a whole process, with its start.

    python benchmarks/log_month.py WEED [--days N] [--keys N] [--encrypt]

WEED is the program of SeaweedFS, whose S3 server is started on 127.0.0.1. conda-forge has it as `seaweedfs`.
"""

import argparse
import contextlib
import json
import math
import os
import random
import resource
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import harness
import report
from report import Line

_SEGMENTS_PER_DAY = 86_400 // 5
_VALUE_BYTES = 100
_RUN = "a" * 12
_FOLDER = "s3://backups/month"
_KEY, _SECRET = "dummy-key", "dummy-secret"
_PATIENCE_S = 180


def _free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextlib.contextmanager
def _s3_server(weed: str, directory: Path) -> Iterator[None]:
    """Start SeaweedFS, and point this process and its children at it and at nothing else."""
    identity = {"name": "bench", "credentials": [{"accessKey": _KEY, "secretKey": _SECRET}], "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    (directory / "weed").mkdir()
    names = [f"{service}.port{suffix}" for service in ("master", "volume", "filer", "s3") for suffix in ("", ".grpc")]
    ports = dict(zip(names, _free_ports(len(names)), strict=True))
    command = [weed, "server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.ip.bind=127.0.0.1"]
    command += ["-master.telemetry=false", "-s3.port.iceberg=0", "-master.volumeSizeLimitMB=256", "-volume.max=32"]
    command += ["-dir=weed", "-s3.config=s3.json", *(f"-{name}={port}" for name, port in ports.items())]
    for name in [name for name in os.environ if name.startswith(("AWS_", "FSSPEC_"))]:
        del os.environ[name]
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_DEFAULT_REGION="us-east-1", no_proxy="127.0.0.1")
    os.environ.update(AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            endpoint = f"http://127.0.0.1:{ports['s3.port']}"
            os.environ.update(AWS_ENDPOINT_URL=endpoint, FSSPEC_S3_ENDPOINT_URL=endpoint)
            os.environ.update(AWS_ACCESS_KEY_ID=_KEY, AWS_SECRET_ACCESS_KEY=_SECRET)
            _wait_for(server, ports["s3.port"])
            yield
        finally:
            server.kill()


def _wait_for(server: subprocess.Popen[bytes], port: int) -> None:
    limit = time.monotonic() + _PATIENCE_S
    while server.poll() is None and time.monotonic() < limit:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.2)
    raise harness.Unavailable("SeaweedFS does not start")


def _write_log(url: str, local: Path, segments: int, keys: int, recipient: str | None) -> str:
    """Make a backup of `url`, give it the log, and upload it. Return a description of its files."""
    import s3fs

    from pytikv.backup import Follow, backup
    from pytikv.backup.folder.documents import read_outline
    from pytikv.backup.folder.encryption import Recipients
    from pytikv.backup.folder.folders import Folder
    from pytikv.backup.folder.log_reader import Log
    from pytikv.backup.follow.log_writer import Merger
    from pytikv.backup.format import logs
    from pytikv.backup.plan.log_layout import FANOUT

    follow = Follow()
    follow.stop()
    backup(url, local, follow=follow, encrypt_to=recipient)
    folder, rng = Folder(local), random.Random(0)
    label, encrypt = read_outline(folder).label, Recipients(recipient).encrypt if recipient else None
    start = label.ts

    def segment(first: int, count: int) -> tuple[logs.Extent, logs.Packed]:
        numbers = range(first, first + count)
        changes = [(start + n + 1, b"order_%09d" % rng.randrange(keys), rng.randbytes(_VALUE_BYTES)) for n in numbers]
        extent = logs.Extent(_RUN, first, numbers[-1], changes[-1][0])
        return extent, logs.pack(label.id, extent, changes, encrypt)

    def write(name: str, data: bytes) -> None:
        (local / name).write_bytes(data)

    merged = max(segments // FANOUT - 1, 0) * FANOUT
    for first in range(0, merged, FANOUT):
        extent, packed = segment(first, FANOUT)
        write(*logs.bundle(extent, [packed]))
    for head in local.glob("log-*.json"):
        head.unlink()
    write(logs.head_name(_RUN), logs.encode_head(logs.Head(label.id, start + merged, [(_RUN, merged)])))
    merger = Merger(folder, label.id, encrypt)
    merger.begin(Log(folder, folder.files(), label.id, start), _RUN)
    merger.work(math.inf)
    for number in range(merged, segments):
        write(*segment(number, 1)[1])
    write(logs.head_name(_RUN), logs.encode_head(logs.Head(label.id, start + segments, [(_RUN, segments)])))

    bucket, sizes = s3fs.S3FileSystem(), folder.files()
    bucket.mkdir("backups")
    for name in sizes:
        bucket.pipe_file(f"{_FOLDER}/{name}", (local / name).read_bytes())
    return f"{segments:,} segments in {len(sizes)} objects with {sum(sizes.values()) / 1e6:.0f} MB"


def _run(words: list[str]) -> tuple[dict[str, object], resource.struct_rusage]:
    """Run a command, and return its result and what it has used. A follower is stopped as soon as it follows."""
    command = [sys.executable, "-m", "pytikv", *words, "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        lines, must_stop = [], "--follow" in words
        for line in process.stdout:
            lines.append(line)
            if must_stop and '"progress"' in line and json.loads(line)["progress"]["position"]:
                must_stop = False
                process.send_signal(signal.SIGTERM)
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise harness.Unavailable(f"{words[0]} has failed: {lines[-1:]}")
    return json.loads(lines[-1]), usage


def _measure(name: str, words: list[str], goal_s: float, goal_mb: float) -> dict[str, object]:
    result, usage = _run(words)
    seconds, megabytes = usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6
    report.show([Line(f"{name}, CPU time", "s", seconds, goal_s), Line(f"{name}, memory", "MB", megabytes, goal_mb)])
    return result


def _new_key(directory: Path) -> str:
    import pyrage

    identity = pyrage.x25519.Identity.generate()
    (directory / "key.txt").write_text(str(identity))
    return str(identity.to_public())


def main(weed: str, days: float, keys: int, *, encrypt: bool) -> None:
    segments = round(days * _SEGMENTS_PER_DAY)
    with (
        harness.scratch() as directory,
        harness.our_server(api_version=2) as source,
        harness.our_server(api_version=2) as target,
        _s3_server(weed, directory),
    ):
        recipient = _new_key(directory) if encrypt else None
        public = ["--encrypt-to", recipient] if recipient else []
        secret = ["--identity", str(directory / "key.txt")] if recipient else []
        # The peak memory of a command is never below that of the process that starts it, so this one stays small.
        with ProcessPoolExecutor(1) as pool:
            print(pool.submit(_write_log, source.url, directory / "log", segments, keys, recipient).result())
        # Installed packages have bytecode. The first commands leave it for the others.
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        os.environ["PYTHONPYCACHEPREFIX"] = str(directory / "bytecode")
        _run(["backup", "s3://backups/new", "--follow", "--url", source.url])
        _run(["backups", "s3://backups/new"])
        _measure("backups of a new log", ["backups", "s3://backups/new"], 3, 150)
        assert _measure("backups", ["backups", _FOLDER], 3, 150)["state"] == "complete"
        assert _measure("verify", ["verify", _FOLDER, *secret], 60, 200)["changes"] == segments
        words = ["restore", _FOLDER, "--to", "latest", "--url", target.url, *secret]
        restored = _measure("restore --to latest", words, 60, 200)
        assert restored["changes"] == segments
        print(f"restored {restored['pairs']:,} pairs")
        words = ["backup", _FOLDER, "--follow", "--url", source.url, *public]
        assert _measure("restart of the follower", words, 3, 150)["continued"]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("weed", help="the program of SeaweedFS")
    parser.add_argument("--days", type=float, default=30)
    parser.add_argument("--keys", type=int, default=50_000, help="number of keys that the changes choose from")
    parser.add_argument("--encrypt", action="store_true")
    given = parser.parse_args()
    main(given.weed, given.days, given.keys, encrypt=given.encrypt)
