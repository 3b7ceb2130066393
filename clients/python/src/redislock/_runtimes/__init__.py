"""Running the same coroutines with threads, asyncio and gevent."""
