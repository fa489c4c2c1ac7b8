"""Who is a member: forming, joining, moving and leaving, and the autopilot."""
