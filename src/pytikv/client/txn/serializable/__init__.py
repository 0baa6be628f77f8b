"""Isolation `serializable`: what a transaction has read, and the check that its commit would read the same."""
