"""Recording rules and alerts for programs that use this library, and for the servers, read from `data/rules.toml`.

Names of recorded series follow `level:metric:operations`. Alerts use recorded series where possible, so that they agree
with the dashboards.

The error budget: a call *fails* if its status is one of `FAILURES`, which are problems of the cluster or the
connection, not of the caller's data or arguments. At least 99.9 % of the calls in a month should succeed. An alert
fires if the budget is used too fast in a long and a short window; the short one shows that the problem continues. 14.4
times too fast over 1 h and 5 min uses 2 % of the monthly budget in an hour and pages; so does 6 times over 6 h and 30
min. Once over 3 days opens a ticket. Source: Google's SRE workbook, chapter 5.

Each alert has a `summary`, a `description` with figures, and `advice` on where to look first. The severity `page` means
immediately, `ticket` can wait. Alerts cannot fire without their series; `TikvClientGone`, `TikvClientDown` and
`TikvMaintainGone` detect missing series.
"""

import dataclasses
import json
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from importlib import resources
from typing import Any, Final, Literal

FAILURES: Final = (
    "ConnectionFailed|DeadlineExceeded|Overloaded|CircuitOpen|RegionUnavailable|ServerError|CommitUndetermined"
    "|StorageError|error"
)
"""A regular expression of the statuses that count against the error budget."""


@dataclasses.dataclass(frozen=True, slots=True)
class Recording:
    """A series that Prometheus precomputes from `expr`."""

    name: str
    expr: str


@dataclasses.dataclass(frozen=True, slots=True)
class Alert:
    """An alert. `hold`: how long the condition must last (Prometheus' ``for``). Texts may use Prometheus' templates."""

    name: str
    expr: str
    hold: str
    severity: Literal["page", "ticket"]
    summary: str
    description: str
    advice: str


def _read() -> dict[str, Any]:
    text = (resources.files("pytikv.tools.monitoring") / "data" / "rules.toml").read_text("utf-8")
    return tomllib.loads(text.replace("$failures", FAILURES))


_TABLE: Final = _read()
RECORDINGS: Final = tuple(Recording(name, expr) for name, expr in _TABLE["recordings"].items())
ALERTS: Final = tuple(Alert(**alert) for alert in _TABLE["alerts"])


def _group(name: str, rules: list[dict[str, Any]]) -> dict[str, Any]:
    return {"groups": [{"name": name, "rules": rules}]}


def recording_yaml(head: str = "") -> str:
    """Return the file of recording rules. A rule comes after those that it uses."""
    rules = [{"record": rule.name, "expr": rule.expr} for rule in RECORDINGS]
    return dump(_group("pytikv-recording", rules), head=head)


def alert_rules_yaml(head: str = "") -> str:
    """Return the file of alerts. `severity` is a label, the texts are annotations."""
    rules = [
        {
            "alert": alert.name,
            "expr": alert.expr,
            "for": alert.hold,
            "labels": {"severity": alert.severity},
            "annotations": {"summary": alert.summary, "description": alert.description, "advice": alert.advice},
        }
        for alert in ALERTS
    ]
    return dump(_group("pytikv-alerts", rules), head=head)


# --- yaml -------------------------------------------------------------------------------------------------------------
# Write YAML for Prometheus, Grafana and compose files.
#
# Supports mappings, sequences, strings, numbers and booleans, in block style. A string is quoted like in JSON unless it
# cannot be mistaken for another type. Text must be printable.

_PLAIN: Final = re.compile(r"(?:[A-Za-z/$_]|\./)[A-Za-z0-9_./$-]*(?: [A-Za-z0-9_./$(),'-]+)*")
_NOT_STRINGS: Final = re.compile(r"(?i:true|false|yes|no|on|off|y|n|null|nan|\.nan|[-+]?\.inf|~)")


def dump(data: Mapping[str, Any] | Sequence[Any], *, head: str = "") -> str:
    """Return `data` as YAML. `head` becomes a comment at the top."""
    comments = [f"# {line}".rstrip() for line in head.splitlines()]
    return "\n".join([*comments, *_lines(data)]) + "\n"


def _lines(data: Any) -> Iterator[str]:
    if isinstance(data, Mapping):
        for key, item in data.items():
            yield from _entry(f"{_scalar(key)}:", item)
    else:
        for item in data:
            yield from _entry("-", item)


def _entry(lead: str, item: Any) -> Iterator[str]:
    """Yield `item` after its key or dash, on the same line if it is a scalar."""
    if isinstance(item, Mapping | list | tuple) and item:
        inner = _lines(item)
        yield f"- {next(inner)}" if lead == "-" else lead
        yield from (f"  {line}" for line in inner)
    else:
        yield f"{lead} {_scalar(item)}"


def _scalar(item: Any) -> str:
    if isinstance(item, str):
        is_plain = _PLAIN.fullmatch(item) and not _NOT_STRINGS.fullmatch(item)
        return item if is_plain else json.dumps(item, ensure_ascii=False)
    return json.dumps(list(item) if isinstance(item, tuple) else item)
