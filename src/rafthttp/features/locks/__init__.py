"""Who holds each lock, and how a process takes, renews and gives back one."""
