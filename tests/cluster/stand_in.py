"""Replaces the real `pd-server` or `tikv-server`: checks the arguments as the real one would, then runs pytikv's
server.

Run as `python stand_in.py pd-server ...`. It accepts only flags and configuration keys that the real programs have.
Of several PDs, the last is pytikv's PD, and the others forward their connections to that PD.
"""

import argparse
import asyncio
import contextlib
import sys
import time
from pathlib import Path

from pytikv.rt.main import log_to_stderr
from pytikv.server.toml_file import read_toml

STORE_KEYS = {
    *("storage.api-version", "storage.enable-ttl", "storage.reserve-space", "storage.reserve-raft-space"),
    *("storage.block-cache.capacity", "rocksdb.max-open-files", "raftdb.max-open-files", "log.level"),
    *(
        "server.graceful-shutdown-timeout",
        "cdc.min-ts-interval",
        "causal-ts.alloc-ahead-buffer",
        "raftstore.pd-store-heartbeat-tick-interval",
    ),
}


async def follow(url: str, leader: Path) -> None:
    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, ValueError):
            leader_url = leader.read_text()  # noqa: ASYNC240 - a few bytes, once per connection
            answers, requests = await asyncio.open_connection("127.0.0.1", port(leader_url))
            await asyncio.gather(copy(reader, requests), copy(answers, writer))

    server = await asyncio.start_server(relay, "127.0.0.1", port(url))
    await server.serve_forever()


def port(url: str) -> int:
    return int(url.rpartition(":")[2])


def pd_server(arguments: list[str]) -> int:
    from pytikv.server.pd.config import gather_config
    from pytikv.server.pd_process import main_pd

    parser = argparse.ArgumentParser("pd-server", allow_abbrev=False)
    urls = ("client-urls", "advertise-client-urls", "peer-urls", "advertise-peer-urls")
    for flag in ("name", "data-dir", "config", "initial-cluster", *urls):
        parser.add_argument(f"--{flag}", required=True)
    given = {name.replace("_", "-"): value for name, value in vars(parser.parse_args(arguments)).items()}
    members = dict(member.split("=") for member in given["initial-cluster"].split(","))
    assert members[given["name"]] == given["advertise-peer-urls"], given
    leader = Path(given["config"]).parents[1] / "leader of the stand-ins"
    if given["name"] != list(members)[-1]:
        # A real PD also needs a while until it responds.
        time.sleep(0.5)
        asyncio.run(follow(given["client-urls"], leader))
    leader.write_text(given["client-urls"])
    wanted = {name: given[name] for name in ("name", "data-dir", *urls[:3])}
    config = gather_config(given["config"], wanted)
    assert config.schedule.max_replicas in (1, 3)
    return main_pd(config)


def report_like_idle_tikv(mark: Path) -> None:
    """Report no regions to PD while the file `mark` exists, as TiKV does for up to a minute when they are idle."""
    from pytikv.server.pd_client import PdClient

    report = PdClient.region_heartbeat
    PdClient.region_heartbeat = lambda *arguments: None if mark.exists() else report(*arguments)


def tikv_server(arguments: list[str]) -> int:
    if arguments == ["--version"]:
        sys.stdout.write("TiKV\nRelease Version:   8.5.7\n")
        return 0
    from pytikv.server.store_server import StoreServerConfig, main_store_server

    parser = argparse.ArgumentParser("tikv-server", allow_abbrev=False)
    for flag in ("pd", "addr", "advertise-addr", "status-addr", "data-dir", "config"):
        parser.add_argument(f"--{flag}", required=True)
    given = parser.parse_args(arguments)
    settings = read_toml(given.config, STORE_KEYS)
    assert settings["rocksdb.max-open-files"] == settings["raftdb.max-open-files"] == 256
    assert settings["storage.reserve-space"] == "0MB"
    assert settings["server.graceful-shutdown-timeout"] == "0s", "a real TiKV would take 20 s to stop"
    if settings.get("log.level") == "debug":
        report_like_idle_tikv(Path(given.config).parents[1] / "regions are idle")
    if settings.get("log.level") == "fatal":
        sys.stderr.write("the stand-in was told to fail\n")
        return 1
    number, has_ttl = settings["storage.api-version"], settings["storage.enable-ttl"]
    config = StoreServerConfig(
        path=given.data_dir,
        addr=given.addr,
        status_addr=given.status_addr,
        pd=tuple(given.pd.split(",")),
        api_version="2" if number == 2 else "1ttl" if has_ttl else "1",
    )
    return main_store_server(config)


if __name__ == "__main__":
    log_to_stderr()
    raise SystemExit({"pd-server": pd_server, "tikv-server": tikv_server}[sys.argv[1]](sys.argv[2:]))
