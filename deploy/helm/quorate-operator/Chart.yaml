apiVersion: v2
name: quorate-operator
description: Runs Quorate clusters and keyspaces that are declared as Kubernetes resources
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.30.0-0"
keywords: [database, etcd, raft, operator]
