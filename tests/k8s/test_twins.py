"""The informers have the same methods. They are not generated, because the blocking informer owns a thread."""

import inspect

from pytikv.k8s import AsyncInformer, Informer


def signatures(kind: type) -> dict[str, str]:
    methods = inspect.getmembers(kind, inspect.isfunction)
    # Each class has its own type parameter, so only the texts can be equal.
    return {name: str(inspect.signature(method)) for name, method in methods if not name.startswith("_")}


def test_the_informers_have_the_same_methods() -> None:
    assert signatures(Informer) == signatures(AsyncInformer)
