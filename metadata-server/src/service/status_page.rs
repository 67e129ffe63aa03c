//! The status page shows the public part of `cairnctl status` in a browser. Every metadata server serves the page,
//! and followers get the data from the leader. The page is a single file that refreshes its data automatically. The
//! same endpoint tells whether servers may be stopped.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cairn_admin::cluster_report::{Report, public_json};
use cairn_admin::machines::Machines;
use cairn_admin::may_stop::{Verdict, chunk_servers, with_maintenance};
use cairn_net::transport::ask;
use cairn_proto::protocol::Typed;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::status_report::reply_timeout;
use cairn_proto::typed;
use cairn_runtime::telemetry::{Page, Pages};
use futures::future::join_all;
use tokio::sync::Mutex;

use crate::leader::context::Context;

const PAGE: &str = include_str!("status_page.html");

/// The time for which the status data is cached, so that concurrent browsers share one report.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The timeout for a request to the leader, or to another server if there is no leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves the page and its data.
pub(super) struct StatusPage {
    context: Arc<Context>,
    newest: Mutex<Option<(Instant, String)>>,
    /// Held during a check of `/may-stop/`, so that anonymous callers cannot make the leader run many checks at once.
    checking: Mutex<()>,
}

impl StatusPage {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { context, newest: Mutex::default(), checking: Mutex::default() }
    }

    async fn status_json(&self) -> String {
        let mut newest = self.newest.lock().await;
        match &*newest {
            Some((created, status_json)) if created.elapsed() < CACHE_TTL => status_json.clone(),
            _ => {
                let status_json = public_json(self.report().await);
                *newest = Some((Instant::now(), status_json.clone()));
                status_json
            }
        }
    }

    async fn report(&self) -> Report {
        let group = self.context.group.status();
        let problem = match group.leader {
            Some(leader) => {
                let request = typed!(AdminRequest::Report { part_timeout_ms: REQUEST_TIMEOUT.as_millis() as u32 });
                match ask(&*self.context.transport, leader.address, reply_timeout(REQUEST_TIMEOUT), &request).await {
                    Ok((status, details)) => return Report::of(&status, &details),
                    Err(error) => error.to_string(),
                }
            }
            None => "no metadata server is the leader".to_owned(),
        };
        let members = group.members.iter().map(|member| member.member.address);
        let locals =
            members.map(|address| async move { (address, self.ask(address, typed!(AdminRequest::Local)).await.ok()) });
        let (locals, progress) = tokio::join!(join_all(locals), self.context.group.members_progress());
        let mut report = Report::without_leader(locals, problem);
        report.add_progress(&progress);
        report
    }

    async fn ask<T>(&self, server: SocketAddr, message: Typed<AdminRequest, T>) -> Result<T, String> {
        ask(&*self.context.transport, server, REQUEST_TIMEOUT, &message).await.map_err(|error| error.to_string())
    }
}

#[async_trait]
impl Pages for StatusPage {
    async fn page(&self, path: &str) -> Option<Page> {
        match path {
            "/" => Some(Page { content_type: "text/html; charset=utf-8", body: PAGE.to_owned() }),
            "/status.json" => Some(Page { content_type: "application/json", body: self.status_json().await }),
            _ => None,
        }
    }

    async fn may_stop(&self, names: &[String]) -> Result<(), String> {
        let _checking = self.checking.lock().await;
        let leader = self.context.group.status().leader.ok_or("no metadata server is the leader")?;
        let status = self.ask(leader.address, typed!(AdminRequest::Status)).await?;
        let unknown = |name: &String| format!("there is no server {name:?}: use a name that `cairnctl status` shows");
        let names = Machines::of(&status).resolve(names).map_err(unknown)?;
        let planned = self.ask(leader.address, typed!(AdminRequest::Maintenance)).await?;
        let planned = Vec::from_iter(planned.into_iter().map(|maintenance| maintenance.server));
        let stopped = with_maintenance(&status, &names, &planned);
        let without = match chunk_servers(&status, &stopped) {
            without if without.is_empty() => None,
            without => Some(self.ask(leader.address, typed!(AdminRequest::Availability { without })).await?),
        };
        let progress = self.ask(leader.address, typed!(AdminRequest::GroupProgress)).await?;
        let mut verdict = Verdict::of(&status, &stopped, without.as_ref(), &progress).about(&status, &names, &planned);
        if verdict.has_down_server(&status) {
            let now = self.ask(leader.address, typed!(AdminRequest::Availability { without: Vec::new() })).await?;
            verdict = verdict.during(&status, &now);
        }
        if verdict.may_stop { Ok(()) } else { Err(verdict.to_string().replace("\n  ", "; ")) }
    }
}
