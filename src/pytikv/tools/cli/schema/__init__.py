"""`pytikv schema`: write and run migration files."""
