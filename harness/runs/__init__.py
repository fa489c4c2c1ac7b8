"""Run the seeds of any simulator, and shrink and save a run that fails."""
