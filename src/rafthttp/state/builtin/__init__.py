"""The library's own replicated state: active versions, holders of locks, runs of jobs."""
