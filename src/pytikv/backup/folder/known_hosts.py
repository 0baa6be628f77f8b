"""Checks the key of an SFTP server against `known_hosts` before the login. fsspec itself accepts any key."""

import contextlib
import fnmatch
import functools
import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

import paramiko  # type: ignore[import-untyped]  # it has no annotations
from fsspec.utils import infer_storage_options  # type: ignore[import-untyped]  # no annotations

FILES: Final = ("~/.ssh/known_hosts", "/etc/ssh/ssh_known_hosts")


def with_host_check(url: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return options with which fsspec logs in to the host of `url` only if that has a known key."""
    target = {**infer_storage_options(url), **options}
    host, port = target["host"].lower(), int(target.get("port") or 22)
    name = host if port == 22 else f"[{host}]:{port}"
    return {**options, "transport_factory": functools.partial(_CheckedTransport, name, host)}


def trusted_keys(lines: Iterable[str], name: str) -> set[tuple[str, str]]:
    """Return the type and the Base64 text of each key that the lines of `known_hosts` give to the host `name`."""
    # The parser of paramiko knows no patterns, and fails at a line with a marker such as `@cert-authority`.
    listed, revoked = set(), set()
    for line in lines:
        match line.split():
            case ["@revoked", _, key_type, key, *_]:
                revoked.add((key_type, key))
            case [hosts, key_type, key, *_] if not hosts.startswith(("#", "@")) and _matches(hosts, name):
                listed.add((key_type, key))
    return listed - revoked


def _matches(hosts: str, name: str) -> bool:
    if hosts.startswith("|1|"):
        # paramiko asserts the length of the salt.
        with contextlib.suppress(ValueError, AssertionError):
            return bool(paramiko.HostKeys.hash_host(name, hosts) == hosts)
        return False
    patterns = hosts.lower().replace("[", "[[]").split(",")
    matching = [pattern for pattern in patterns if fnmatch.fnmatchcase(name, pattern.removeprefix("!"))]
    return bool(matching) and not any(pattern.startswith("!") for pattern in matching)


def _read_lines() -> list[str]:
    lines: list[str] = []
    for file in FILES:
        with contextlib.suppress(OSError):
            lines += Path(os.path.expanduser(file)).read_text("utf-8", "replace").splitlines()
    return lines


class _CheckedTransport(paramiko.Transport):  # type: ignore[misc]  # paramiko has no annotations
    def __init__(self, host_name: str, host: str, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._host_name = host_name
        self._host = host

    def start_client(self, event: Any = None, timeout: float | None = None) -> None:
        lines = _read_lines()
        # Like OpenSSH, take the lines without a port if the port has none of its own.
        trusted = trusted_keys(lines, self._host_name) or trusted_keys(lines, self._host)
        self._prefer({key_type for key_type, _ in trusted})
        try:
            super().start_client(event, timeout)
            self._check(self.get_remote_server_key(), trusted)
        except BaseException:
            self.close()
            raise

    def _prefer(self, key_types: set[str]) -> None:
        """Ask for a key of a known type. A server has several keys, of which `known_hosts` may list only one."""
        if "ssh-rsa" in key_types:
            key_types = key_types | {"rsa-sha2-512", "rsa-sha2-256"}
        security = self.get_security_options()
        security.key_types = sorted(security.key_types, key=lambda key_type: key_type not in key_types)

    def _check(self, key: Any, trusted: set[tuple[str, str]]) -> None:
        if (key.get_name(), key.get_base64()) in trusted:
            return
        problem = "differs from its key in" if trusted else "is not in"
        raise paramiko.SSHException(
            f"the host key of {self._host_name}, {key.fingerprint}, {problem} {' or '.join(FILES)}, so no login was "
            "tried: if that fingerprint is right, add the line that ssh-keyscan prints for the host"
        )
