"""Local reads: a process reads shared memory while its member has a lease (ADR 25)."""
