//! The cluster status that `cairnctl status` and the status page of the metadata servers show. The leader's response
//! is turned into one structure that can be printed as text or JSON ([`report`]), along with the
//! detected problems and the actions to take ([`health`]).

mod account;
mod certificates;
mod copies;
mod cut_off;
mod drains;
mod gateways;
pub mod health;
mod losses;
mod may_fail;
mod nodes;
mod programs;
mod progress;
mod public;
mod quotas;
mod refused_servers;
mod repair;
pub mod report;
mod report_text;
mod slow_disks;
mod snapshot_health;
mod snapshots;
mod space;
mod stops;
mod stored_data;
pub mod text;
mod trash;
mod upgrade;
mod waiting_work;

pub use account::AccountView;
pub use health::{Assessed, Health, assess};
pub use nodes::NodeReport;
pub use public::public_json;
pub use quotas::{QuotasView, UsageView};
pub use report::{LocalGatewayReport, MountReport, Report};
pub use snapshot_health::DirectoryHealthView;
pub use snapshots::SnapshotsView;
pub use stored_data::{StoredDataView, least_tolerated};
pub use text::{bytes, counted, json_text, quantity, some_of, table};
pub use trash::{TrashView, retention};
