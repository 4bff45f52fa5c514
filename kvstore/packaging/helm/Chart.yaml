apiVersion: v2
name: kvstore
description: A cluster of kvstore, or of any program built with paxos-server
type: application
version: 0.1.0
keywords: [redis, paxos, database]
