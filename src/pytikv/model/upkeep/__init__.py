"""Work on whole tables: building and dropping indexes, checks and sweeps."""
