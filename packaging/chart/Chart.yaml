apiVersion: v2
name: lsnproxy
description: PostgreSQL connection pooler with read/write splitting
type: application
version: 0.2.0
# The preStop sleep action needs Kubernetes 1.30.
kubeVersion: ">=1.30.0-0"
