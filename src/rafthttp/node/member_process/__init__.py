"""The process that runs the member of a host for any number of workers."""
