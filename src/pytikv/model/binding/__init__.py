"""Reads and writes under a stored schema. `binding` joins the parts, and `rows.bindings` decides when they apply."""
