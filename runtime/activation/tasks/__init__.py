"""The asyncio tasks in which turns run, and the tasks and threads that handlers start."""
