"""The asyncio client, a facade over the trio client in its own thread."""
