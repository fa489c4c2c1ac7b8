"""Real processes on hosts whose links are distant, slow or broken. This needs Linux and root."""
