"""The parts of the job worker that are the same with and without asyncio."""
