"""Work on whole tables: building and dropping indexes, migrations, checks and sweeps."""
