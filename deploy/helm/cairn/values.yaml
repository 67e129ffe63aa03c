# docs/kubernetes.md explains these values, and values.schema.json checks them.

# The image that deploy/image builds. Set the tag that it prints, which names the build. The default tag is
# the chart's version.
image:
  repository: localhost/cairn
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# To use an existing cluster, set `token` to the output of:
#   cairnctl token create --for mount --folder /volumes --manage --uses 1000 --hours 8760
token: ""
# The same without --manage, for the nodes. The default is `token`.
nodeToken: ""
# Instead of `token` and `nodeToken`, the name of a Secret that has the tokens under the keys `controller` and `node`.
tokenSecret: ""

# A second release in the same Kubernetes cluster needs its own driver name, state directory and node.metricsPort.
driverName: csi.cairn.dev
kubeletDirectory: /var/lib/kubelet
# The directory on each node in which the driver keeps its keys and sockets. Changes that a client could not store in
# the cluster are saved below it, in node/recovery.
stateDirectory: /var/lib/cairn-csi

storageClass:
  create: true
  name: cairn
  isDefault: false
  reclaimPolicy: Delete
  # mode, uid, gid, inodes, directory, idmap, read_limit, write_limit and op_limit.
  # Put the mode in quotes, as in "0770".
  parameters: {}
  mountOptions: []

controller:
  metricsAddress: 0.0.0.0:9402
  resources:
    requests: {cpu: 10m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: system-cluster-critical

sidecars:
  # Required: the Kubernetes project's image registry, or your mirror of it. The names below are relative to it.
  registry: ""
  provisioner: sig-storage/csi-provisioner:v6.4.1
  resizer: sig-storage/csi-resizer:v2.3.1
  # This one runs only if the Kubernetes cluster has the VolumeSnapshot API.
  snapshotter: sig-storage/csi-snapshotter:v8.7.1
  # The resources of each sidecar.
  resources:
    requests: {cpu: 10m, memory: 32Mi}

node:
  # A port on the node's loopback address, for the probes.
  metricsPort: 9401
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # These three also apply to the pods that run the mounts.
  nodeSelector: {}
  tolerations:
    - operator: Exists
  priorityClassName: system-node-critical

mounts:
  # One container runs the clients of all volumes on a node. A memory limit would let one volume interrupt the others.
  resources:
    requests: {cpu: 50m, memory: 256Mi}

# One cache on the disk of each node, for all volumes except those with the mount option nocache. It holds their data
# unencrypted. See docs/caching.md.
cache:
  # A directory on each node, such as /var/cache/cairn-csi. Without it, there is no cache.
  directory: ""
  # The most that the cache holds on each node, such as 500Gi. A directory needs a size.
  size: ""
  # The share of the directory's file system that stays free. The kubelet evicts pods below 15% on its own file system.
  free: 20%

servers:
  enabled: false
  # The replication factor of a new cluster. The default is 3, or the number of chunk servers if that is smaller.
  # Below 3, the disruption budget lets no chunk server be evicted.
  replicas: 0
  tolerations: []
  # The kubelet never evicts a pod of this class when its node runs short of space or memory.
  priorityClassName: system-cluster-critical
  # Gives the servers system-node-critical in place of that default, so that the kernel's OOM killer spares them too.
  oomProtection: true
  # Runs no server, and restores the metadata from before an upgrade instead. See docs/kubernetes.md.
  rollBack: false
  # The pod in which administrators run cairnctl, and the installation job.
  admin:
    resources:
      requests: {cpu: 10m, memory: 32Mi}
  meta:
    # One server runs on each node with these labels.
    nodeSelector: {cairn/meta: "true"}
    # The number of those nodes. With 0, Helm counts them, which `helm template` cannot do.
    count: 0
    directory: /var/lib/cairn/meta
    # The cache takes a quarter of the requested memory, and less if that would leave under 768 MiB.
    resources:
      requests: {cpu: 100m, memory: 1Gi}
  chunk:
    nodeSelector: {cairn/chunk: "true"}
    count: 0
    directory: /var/lib/cairn/chunk
    # The share of the directory's file system that stays free. With auto, it is 20% if the kubelet or the images use
    # that file system, because the kubelet evicts pods below 15%. It is 0 on a dedicated disk.
    keepFreePercent: auto
    # The most that each server stores, or 0 for no further limit.
    capacityBytes: 0
    resources:
      requests: {cpu: 100m, memory: 512Mi}
