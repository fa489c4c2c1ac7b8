"""Commands and reads, from the call until the state machine has answered."""
