"""The background thread that runs the trio client for asyncio and blocking callers."""
