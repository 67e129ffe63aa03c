//! The image, the Helm chart and the CSI driver on a real Kubernetes node. The tests stand in for the standard
//! sidecars, whose images are not available offline.

mod chart;
mod claims;
mod existing_cluster;
mod node;
mod restarts;
mod servers;
mod volumes;
