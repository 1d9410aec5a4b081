apiVersion: v2
name: kvstore
description: A distributed key-value store, partitioned and replicated by Raft
type: application
version: 0.17.0
appVersion: 0.17.0
kubeVersion: ">=1.25.0-0"
keywords: [key-value, database, raft]
