"""Takes, sends, installs and restores snapshots."""
