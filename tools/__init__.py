"""What the Makefile needs to install packages and to build the project. It is not shipped."""
