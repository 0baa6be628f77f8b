"""What keeps the asyncio tasks that share a transaction from losing each other's updates."""
