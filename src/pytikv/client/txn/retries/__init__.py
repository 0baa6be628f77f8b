"""Retries of transactions: the policy, the loop, and the turns that conflicting transactions take."""
