"""The errors of a member and of its log."""


class RaftError(Exception):
    """The state violates Raft's rules: the storage lost data, or a message was forged. The member must stop."""


class Compacted(Exception):
    """The entry was removed from the log; a snapshot covers it."""
