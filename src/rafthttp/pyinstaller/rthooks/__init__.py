"""What a bundle runs before its own script. `rthooks.dat` lists these files."""
