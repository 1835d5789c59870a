apiVersion: v2
name: slipring
description: A replicated data store for Redis, HTTP, gRPC and S3 clients
type: application
version: 0.1.5
appVersion: 0.1.5
kubeVersion: ">=1.27.0-0"
annotations:
  # The default image. The release workflow adds its registry.
  image: slipring
