"""Work on whole tables: building and dropping indexes, migrations and checks."""
