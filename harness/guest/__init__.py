"""An emulated Debian machine, in which `make test-deploy` runs systemd and Docker."""
