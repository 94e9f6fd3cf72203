"""Tasks, timers and events on top of asyncio."""
