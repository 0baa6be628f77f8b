"""Decisions without I/O: a request and facts go in, and a plan or a refusal comes out."""
