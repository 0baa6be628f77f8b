from tests.model.queries.conftest import db, new_prefix

__all__ = ["db", "new_prefix"]
