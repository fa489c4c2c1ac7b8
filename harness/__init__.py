"""What tests and benchmarks share. `README.md` in this folder is its map."""
