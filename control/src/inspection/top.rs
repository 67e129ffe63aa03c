//! `cairnctl top`: asks the leader for the load once a second, and shows it.

use std::time::Duration;

use cairn_proto::printable::PrintableJson;
use cairn_proto::protocol::inspection::{InspectRequest, MAX_LISTED};
use cairn_proto::protocol::load::{LoadOrder, REPORT_INTERVAL};
use cairn_proto::typed;
use clap::{Args, ValueEnum};
use console::Term;

use super::load_view::LoadView;
use crate::error::ControlError;
use crate::output;
use crate::snapshots::connection::{Connection, Selection};
use crate::snapshots::copies::interruption;

/// Moves the cursor to the top left corner of a terminal, and erases everything after it.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// `cairnctl top`
#[derive(Args)]
pub(crate) struct TopArguments {
    #[command(flatten)]
    selection: Selection,
    /// Sort by the time that applications spend in calls, by the number of calls, or by the bytes read and written
    #[arg(long, value_name = "KEY", default_value = "time")]
    sort: Sort,
    /// Show at most this many rows in each table
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=MAX_LISTED as i64))]
    limit: u32,
    /// Print this many samples, one a second, and exit [default: refresh the screen of a terminal, or else 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Print each sample as one line of JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Sort {
    Time,
    Operations,
    Bytes,
}

/// Runs `cairnctl top`.
pub(crate) async fn run(arguments: &TopArguments) -> Result<(), ControlError> {
    interruption::end_quietly();
    arguments.selection.with(async |connection| watch(connection, arguments).await).await
}

async fn watch(connection: &mut Connection<'_>, arguments: &TopArguments) -> Result<(), ControlError> {
    let &TopArguments { sort, limit, count, json, .. } = arguments;
    let order = match sort {
        Sort::Time => LoadOrder::Time,
        Sort::Operations => LoadOrder::Operations,
        Sort::Bytes => LoadOrder::Bytes,
    };
    let terminal = Some(Term::stdout()).filter(|terminal| terminal.is_term() && count.is_none() && !json);
    let mut left = count.unwrap_or(if terminal.is_some() { u64::MAX } else { 1 });
    loop {
        let mut request =
            std::pin::pin!(connection.inspect("show the load", typed!(InspectRequest::Load { order, limit })));
        let overview = match tokio::time::timeout(2 * REPORT_INTERVAL, &mut request).await {
            Ok(overview) => overview?,
            Err(_) => {
                output::remark("the figures are out of date: waiting for the metadata leader");
                request.await?
            }
        };
        if overview.ready_in_ms > 0 {
            tokio::time::sleep(Duration::from_millis(overview.ready_in_ms.into())).await;
            continue;
        }
        let view = LoadView::of(overview);
        let text = match &terminal {
            Some(terminal) => format!("{CLEAR_SCREEN}{}", view.fitted(terminal.size())),
            None if json => {
                PrintableJson(&serde_json::to_string(&view).expect("a view has only plain fields")).to_string()
            }
            None => view.text() + "\n",
        };
        left -= 1;
        // The command also ends when the reader of a pipe has had enough.
        if !output::unescaped_line(text) || left == 0 {
            return Ok(());
        }
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}
