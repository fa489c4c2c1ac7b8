"""The applications that each host gets a copy of. They import each other as top-level modules."""
