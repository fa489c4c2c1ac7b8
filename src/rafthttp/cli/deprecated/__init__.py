"""The commands and flags of the first release."""
