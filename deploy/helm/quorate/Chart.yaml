apiVersion: v2
name: quorate
description: A replicated key-value and coordination store with etcd's APIs
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.27.0-0"
