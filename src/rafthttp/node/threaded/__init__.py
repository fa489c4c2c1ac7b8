"""A member on a thread of a program without asyncio: `Node.in_thread`."""
