"""Old path of `plan`, `apply` and their result. Pickles of earlier versions name it."""

from pytikv.model.changes.deployment import Step, apply, plan

__all__ = ["Step", "apply", "plan"]
