"""A query and a declaration go in, and a plan or a refusal comes out. No I/O."""
