"""Forms a cluster in a directory, which spares its members the seconds to find each other."""

import sys

from rafthttp import form_cluster

form_cluster(sys.argv[1], sys.argv[2:])
