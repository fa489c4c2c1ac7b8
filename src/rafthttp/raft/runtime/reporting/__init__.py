"""Reports what a server does: log lines, observations and metrics."""
