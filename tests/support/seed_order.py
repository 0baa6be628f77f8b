"""The order in which a test searches seeds for a planted mistake."""


def starting_at(first, seeds):
    """Return all seeds below `seeds`, starting at `first`, which is known to find the mistake.

    The other seeds follow, because a change to the simulated code can give each seed another run.
    """
    return [*range(first, seeds), *range(first)]
