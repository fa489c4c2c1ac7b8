"""Single faults on demand: of disks, power, signals, threads and clients."""
