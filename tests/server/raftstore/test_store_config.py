"""The options of `pytikv tikv-server`: flags, and TiKV's configuration file."""

import logging
from pathlib import Path

import pytest

from pytikv.errors import ConfigError
from pytikv.server.feed.hub import FeedSettings
from pytikv.server.raftstore.activity import Timing
from pytikv.server.raftstore.peer_log import LogLimits
from pytikv.server.store_config import gather_store_config

FILE = """
[server]
addr = "127.0.0.1:20170"
labels = { zone = "a" }
[storage]
data-dir = "/data"
api-version = 2
enable-ttl = true
[raft-store]
raftdb-path = "/raft"
[coprocessor]
region-split-size = "96MiB"
[cdc]
min-ts-interval = "200ms"
sink-memory-quota = "8MiB"
[rocksdb]
max-open-files = 256
[security]
ca-path = ""
"""


def test_flags_win_over_the_file(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "tikv.toml"
    path.write_text(FILE)
    with caplog.at_level(logging.WARNING):
        config = gather_store_config(str(path), {"server.addr": "127.0.0.1:0", "pd.endpoints": "127.0.0.1:1, [::1]:2"})
    config.check()
    assert (config.addr, config.pd, config.path) == ("127.0.0.1:0", ("127.0.0.1:1", "[::1]:2"), "/data")
    assert (config.api_version, config.sync, config.region_split_size_bytes) == ("2", True, 96 << 20)
    assert (config.labels, config.tls) == ((("zone", "a"),), None)
    assert config.feed == FeedSettings(min_ts_interval_s=0.2, memory_quota_bytes=8 << 20)
    assert "have no effect here: raftstore.raftdb-path, rocksdb.max-open-files" in caplog.text


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[server]\nadr = 1", r"tikv.toml:2: there is no option 'server.adr'"),
        ("[storage]\napi-version = 3", "storage.api-version"),
        ("[storage]\napi-version = 2\nenable-ttl = false", "enable-ttl must be true"),
        ('[server]\naddr = "nowhere"', "server.addr"),
        ('[coprocessor]\nregion-split-size = "many"', "a size such as"),
        ("raftstore.raft-base-tick-interval = 1", "a duration such as"),
        ("raftstore.raft-base-tick-interval = '0s'", "must be from 0.01s to 5s, not 0s"),
        ("cdc.min-ts-interval = '0s'", "cdc.min-ts-interval must be from 1ms to 1h"),
        ("raftstore.raft-heartbeat-ticks = 10", r"timeout-ticks \(10\) must be greater"),
    ],
)
def test_bad_input_is_named(tmp_path: Path, text: str, message: str) -> None:
    path = tmp_path / "tikv.toml"
    path.write_text(text)
    with pytest.raises(ConfigError, match=message):
        gather_store_config(str(path), {}).check()


def test_an_address_that_others_reach_needs_tls() -> None:
    config = gather_store_config(None, {"server.addr": "0.0.0.0:1", "server.advertise-addr": "here:1"})
    with pytest.raises(ConfigError, match="other machines can reach"):
        config.check()
    gather_store_config(None, {"server.addr": "0.0.0.0:1", "server.advertise-addr": "here:1"}, insecure=True).check()


def test_options_that_tikv_reads_but_does_not_show(tmp_path: Path) -> None:
    path = tmp_path / "tikv.toml"
    path.write_text("[raftstore]\nraft-log-reserve-max-ticks = 6")
    assert gather_store_config(str(path), {}) == gather_store_config(None, {})


@pytest.mark.parametrize("table", ["raftstore", "raft-store"])
def test_options_of_raft(tmp_path: Path, table: str) -> None:
    path = tmp_path / "tikv.toml"
    path.write_text(f"""[{table}]
        raft-base-tick-interval = "1s"
        raft-election-timeout-ticks = 20
        raft-heartbeat-ticks = 3
        raft-log-gc-count-limit = 50
        raft-log-gc-size-limit = "1MiB"
    """)
    config = gather_store_config(str(path), {})
    assert (config.timing, config.log_limits) == (Timing(1.0, 20, 3), LogLimits(entries=50, size_bytes=1 << 20))
