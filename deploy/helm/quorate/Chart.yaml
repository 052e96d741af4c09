apiVersion: v2
name: quorate
description: A replicated key-value database compatible with etcd v3
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.27.0-0"
keywords: [database, etcd, raft]
