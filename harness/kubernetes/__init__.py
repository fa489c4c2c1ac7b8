"""The cluster of `make test-kubernetes`: a real control plane, and stand-ins for its nodes.

`install` fills build/kubernetes with the programs and the images. A test then starts a `Cluster`,
which runs `stand_ins` in namespaces of its own, and types commands into it under a `Load`.
"""
