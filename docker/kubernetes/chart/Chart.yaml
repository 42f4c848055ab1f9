apiVersion: v2
name: cairn
description: A Redis-compatible server whose failover loses no acknowledged write
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.25.0-0"
keywords: [redis, valkey, sentinel, cache]
