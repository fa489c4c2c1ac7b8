"""The commands for any cluster. They need no optional package."""
