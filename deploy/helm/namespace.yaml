# The namespace for the chart. Its pods need privileges and its Secrets control the Cairn cluster, so nothing else
# should run there. The chart does not contain it, because `helm uninstall` would delete it with those Secrets.
apiVersion: v1
kind: Namespace
metadata:
  name: cairn
  labels:
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/audit: privileged
    pod-security.kubernetes.io/warn: privileged
