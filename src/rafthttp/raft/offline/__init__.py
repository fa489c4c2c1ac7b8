"""Works on the stores of a server that does not run: bootstrap, recovery and backups."""
