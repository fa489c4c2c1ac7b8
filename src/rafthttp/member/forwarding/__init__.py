"""How the commands and reads of an application reach the leader."""
