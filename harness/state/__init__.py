"""Applications, values and copies of a `StateMachine`, without a network."""
