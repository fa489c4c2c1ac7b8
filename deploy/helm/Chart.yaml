apiVersion: v2
name: rafthttp
description: The members of a raft-http cluster, without an application or with yours
type: application
version: 0.14.0
appVersion: 0.14.0
kubeVersion: ">=1.30.0-0"
