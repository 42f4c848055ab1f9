apiVersion: v2
name: cairn
description: A Redis-compatible server whose failover loses no acknowledged write
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.25.0-0"
keywords: [redis, valkey, sentinel, cache]
