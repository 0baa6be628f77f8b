"""The directory of files that `pytikv monitoring init` writes.

    prometheus.yml                     scrapes the targets and loads the rules
    targets/{clients,tikv,pd}.json     the scraped addresses; Prometheus reloads them when they change
    rules/pytikv-{recording,alerts}.yml
    dashboards/*.json                  Grafana's dashboards
    grafana/provisioning/...           connects Grafana with Prometheus, Loki and the dashboards
    loki.yml, config.alloy             for logs (`pytikv.logging.json`)
    compose.yml                        Prometheus, Grafana, Loki and Alloy, on the host's network
    README.md                          the next steps

`files` returns the contents without I/O, and `write` writes them. If an existing file differs, nothing is written
unless `force` is set. All services listen on the loopback address. Paths are relative to the directory, so
prometheus.yml works on the host and in a container.
"""

import dataclasses
import json
import re
from collections.abc import Mapping
from importlib import resources
from pathlib import Path
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.tools.monitoring.rules import alert_rules_yaml, recording_yaml

BOARDS: Final = ("pytikv-client", "pytikv-server")
DEFAULT_CLIENT: Final = "127.0.0.1:9464"

_TARGET: Final = re.compile(r"(?:\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+):[0-9]{1,5}")
_DURATION: Final = re.compile(r"(?:[1-9][0-9]*(?:ms|s|m))+")
_MADE_BY: Final = "Written by `pytikv monitoring init`."
_TEMPLATES: Final = (
    "prometheus.yml",
    "compose.yml",
    "grafana/provisioning/datasources/pytikv.yml",
    "grafana/provisioning/dashboards/pytikv.yml",
    "README.md",
)
"""Files below `data/starter`. SCRAPE_INTERVAL and TARGETS are replaced."""


@dataclasses.dataclass(frozen=True, slots=True)
class Kit:
    """What to monitor. Addresses are `host:port`, `scrape_interval` is in Prometheus' format (15s, 1m)."""

    clients: tuple[str, ...] = (DEFAULT_CLIENT,)
    """Addresses of programs that serve metrics (`client.serve_metrics`)."""
    stores: tuple[str, ...] = ()
    """Status addresses of the stores."""
    pds: tuple[str, ...] = ()
    """Client addresses of PD."""
    scrape_interval: str = "15s"

    def check(self) -> None:
        """Raise InvalidArgument for an invalid address or interval."""
        for target in (*self.clients, *self.stores, *self.pds):
            if not _TARGET.fullmatch(target) or int(target.rpartition(":")[2]) not in range(1, 65536):
                raise InvalidArgument(f"a target must be HOST:PORT, not {target!r}")
        if not _DURATION.fullmatch(self.scrape_interval):
            raise InvalidArgument(f"the scrape interval must be like 500ms, 15s or 1m, not {self.scrape_interval!r}")


def files(kit: Kit) -> dict[str, str]:
    """Return the text of each file by its relative path. Raises InvalidArgument."""
    kit.check()
    watched = (("clients", "client", kit.clients), ("tikv", "tikv", kit.stores), ("pd", "pd", kit.pds))
    targets = "\n".join(f"- `targets/{name}.json`: {', '.join(found) or 'none'}" for name, _, found in watched)
    made = {
        name: _data(f"starter/{name}").replace("SCRAPE_INTERVAL", kit.scrape_interval).replace("TARGETS", targets)
        for name in _TEMPLATES
    }
    made |= {f"targets/{name}.json": _targets(role, found) for name, role, found in watched}
    made |= {f"dashboards/{name}.json": _data(f"{name}.json") for name in BOARDS}
    made |= {name: _data(name, "pytikv.observe") for name in ("loki.yml", "config.alloy")}
    made["rules/pytikv-recording.yml"] = recording_yaml(_MADE_BY)
    made["rules/pytikv-alerts.yml"] = alert_rules_yaml(_MADE_BY)
    return made


def _data(name: str, package: str = "pytikv.tools.monitoring") -> str:
    return (resources.files(package) / "data" / name).read_text("utf-8")


def _targets(role: str, addresses: tuple[str, ...]) -> str:
    return json.dumps([{"targets": list(addresses), "labels": {"role": role}}] if addresses else [], indent=2) + "\n"


def write(directory: Path, made: Mapping[str, str], *, force: bool = False) -> list[Path]:
    """Write the files and return the paths of those that are new or changed.

    Without `force`, raises FileExistsError if an existing file differs, before anything is written.
    """
    texts = {directory / name: text for name, text in made.items()}
    present = {path for path in texts if path.exists()}
    differing = sorted(str(path) for path in present if not path.is_file() or path.read_text("utf-8") != texts[path])
    if differing and not force:
        raise FileExistsError(f"would replace {', '.join(differing)}")
    written = [path for path in texts if path not in present or str(path) in differing]
    for path in written:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(texts[path], "utf-8", newline="\n")
    return written
