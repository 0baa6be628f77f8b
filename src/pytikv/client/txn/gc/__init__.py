"""The client's side of garbage collection: safe points and barriers in PD, and the check that a read was complete."""
