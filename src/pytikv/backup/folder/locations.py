"""The text that names a folder: which texts are mistakes, and how to show one without its secrets."""

from __future__ import annotations

import os
import re
import urllib.parse
from collections.abc import Collection
from typing import Final

_USER: Final = re.compile(r"(?<=://)(.*)@", re.DOTALL)
_REMOTE_PATH: Final = re.compile(r"[^/]*@[^/]*:|[^/:]{2,}:[/~]")
_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9]+)(?::|//)")
_IF_LOCAL: Final = "begin with ./ for a local folder of that name"


def path_mistake(path: str, protocols: Collection[str]) -> str | None:
    """Return why `path` was probably not meant as a local folder. A backup would succeed where nobody looks for it."""
    if (scheme := _SCHEME.match(path)) and scheme[1].lower() in protocols:
        return f"a URL needs a colon and two slashes, as in {scheme[1].lower()}://...; {_IF_LOCAL}"
    if _REMOTE_PATH.match(path):
        return f"HOST:PATH does not reach another host: mount its folder, or use a URL; {_IF_LOCAL}"
    if os.path.expanduser(path).startswith("~"):
        return f"there is no home directory for {path.partition('/')[0]}; {_IF_LOCAL}"
    return None


def url_mistake(url: str, *, is_object_store: bool) -> str | None:
    """Return why the files under `url` would not get the names that its author expects."""
    if "?" in url:
        return (
            "the URL of a folder cannot have a query, which would become part of the files' names: "
            "give credentials in the environment, or as storage_options in Python"
        )
    names = url.rpartition("://")[2].removesuffix("/").split("/")
    if is_object_store and {"", ".", ".."}.intersection(names):
        return f"{without_secrets(url)[0]} has an empty name, . or .. in its path: is a shell variable empty?"
    return None


def without_secrets(url: str) -> tuple[str, list[str]]:
    """Return a URL without user and query, and the texts that messages must not contain, longest first."""
    user = _USER.search(url)
    shown = _USER.sub("***@", url).partition("?")[0]
    found = [value.partition("=")[2] for value in url.partition("?")[2].split("&")]
    if user is not None:
        found += [user[1], *re.split(r"[:/?@]", user[1])]
        if "?" in user[1]:
            # Either the password has a ?, or the query has an @.
            shown = url[: user.start()] + "***"
    secrets = {form for text in found for form in (text, urllib.parse.unquote(text), urllib.parse.quote(text))}
    return shown, sorted((secret for secret in secrets if len(secret) > 3), key=len, reverse=True)
