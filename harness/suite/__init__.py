"""What pytest needs for all tests: the sizes of costly tests, and the check for leftovers."""
