"""The option `addresses`: its forms, which key wins, and its errors."""

import pickle

import pytest

from pytikv import ClientConfig, ConfigError
from pytikv.client.base import client_config
from pytikv.settings.addresses import locate
from pytikv.settings.client_config import gather_config

TEXT = "tikv0:20160=127.0.0.1:20161, TiKV0=near,[fd00::1]=[::1],[fd00::2]:1=[::1]:2,*=far"
MAPPING = dict(pair.strip().split("=") for pair in TEXT.split(","))


@pytest.mark.parametrize(
    ("advertised", "reached"),
    [
        (("tikv0", 20160), ("127.0.0.1", 20161)),
        (("TIKV0", 20180), ("near", 20180)),
        (("fd00::1", 7), ("::1", 7)),
        (("fd00::2", 1), ("::1", 2)),
        (("near", 2379), ("far", 2379)),
    ],
)
def test_the_most_specific_key_wins(advertised, reached):
    assert locate(ClientConfig(addresses=MAPPING).addresses, *advertised) == reached


def test_other_addresses_stay():
    assert locate(ClientConfig(addresses="a:1=b").addresses, "A", 2) == ("A", 2)


def test_every_source_gives_the_same(tmp_path):
    wanted = ClientConfig(addresses=MAPPING)
    file = tmp_path / "pytikv.toml"
    file.write_text("[addresses]\n" + "".join(f'"{key}" = "{value}"\n' for key, value in MAPPING.items()))
    assert client_config(f"tikv://pd0?addresses={TEXT}", {})[1] == wanted
    assert gather_config({}, environment={"PYTIKV_ADDRESSES": TEXT}).config == wanted
    assert gather_config({"config": file}, environment={}).config == wanted
    assert pickle.loads(pickle.dumps(wanted)) == wanted.replace()


@pytest.mark.parametrize(
    "value", ["pd0", "pd0=", "=b", "a=*", "*:1=b", "a=b:0", "a=http://b:1", "a=b,A=c", "a=me:hunter2@b", {"a": 1}, 5]
)
def test_mistakes_are_refused(value):
    with pytest.raises(ConfigError, match="option 'addresses'") as caught:
        ClientConfig(addresses=value)
    assert "hunter2" not in str(caught.value)
