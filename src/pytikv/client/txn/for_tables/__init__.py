"""What tables and backups need of transactions beyond the public methods."""
