//! The CSI driver, which gives Kubernetes volumes that are directories of a Cairn cluster.
