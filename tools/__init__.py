"""What the Makefile needs to build the distributions and the documentation. It is not shipped."""
