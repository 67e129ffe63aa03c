apiVersion: v2
name: cairn
description: Shared volumes on the Cairn distributed file system, and optionally its servers
type: application
# Both versions equal the version in Cargo.toml, which is also the tag of the image.
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.26.0-0"
annotations:
  # The protocol of the programs. Servers cannot be replaced one at a time if it changes.
  cairn/protocol: cairn/7
