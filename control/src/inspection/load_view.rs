//! Formats one sample of `cairnctl top` as text and as JSON.

use std::time::{Duration, SystemTime};

use cairn_admin::cluster_report::{bytes, counted, table};
use cairn_proto::clock::Timestamp;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::load::{ContendedInode, Load, LoadOverview, LoadRow};
use console::{measure_text_width, truncate_str};
use serde::Serialize;

use crate::output::directory_text;

const FIGURES: [&str; 5] = ["OPS/S", "READ/S", "WRITE/S", "MEAN", "MAX"];
/// A column of text is never shortened to less than this.
const NARROWEST: usize = 8;

#[derive(Serialize)]
pub(super) struct LoadView {
    /// The time of the sample, in seconds since 1970.
    time_s: i64,
    total: Figures,
    busy_clients: u64,
    clients: Vec<Row>,
    users: Vec<Row>,
    processes: Vec<Row>,
    paths: Vec<Row>,
    contended: Vec<Contended>,
}

#[derive(Serialize)]
struct Figures {
    operations_per_s: u64,
    read_bytes_per_s: u64,
    written_bytes_per_s: u64,
    mean_latency_us: u64,
    max_latency_us: u64,
}

#[derive(Serialize)]
struct Row {
    session: u64,
    client: String,
    user: Option<u32>,
    pid: Option<u32>,
    process: Option<String>,
    inode: Option<u64>,
    path: Option<String>,
    #[serde(flatten)]
    figures: Figures,
}

#[derive(Serialize)]
struct Contended {
    inode: u64,
    path: Option<String>,
    recalls_per_s: u64,
    clients: u64,
    /// Whether the leader has stopped granting leases.
    uncached: bool,
}

impl Figures {
    fn of(load: Load) -> Self {
        Self {
            operations_per_s: load.operations,
            read_bytes_per_s: load.read_bytes,
            written_bytes_per_s: load.written_bytes,
            mean_latency_us: (load.total_ns / load.operations.max(1)).div_ceil(1000),
            max_latency_us: load.slowest_ns.div_ceil(1000),
        }
    }

    fn cells(&self) -> [String; 5] {
        let [mean, max] =
            [self.mean_latency_us, self.max_latency_us].map(|us| format!("{:.0?}", Duration::from_micros(us)));
        [self.operations_per_s.to_string(), bytes(self.read_bytes_per_s), bytes(self.written_bytes_per_s), mean, max]
    }
}

impl Row {
    fn of(LoadRow { session, client, source, path, load }: LoadRow) -> Self {
        let (pid, process) = source.process.map(|process| (process.pid, process.name)).unzip();
        let (inode, path) = (source.inode.map(|inode| inode.0), path.as_deref().map(directory_text));
        Self { session: session.0, client, user: source.user, pid, process, inode, path, figures: Figures::of(load) }
    }

    fn process(&self) -> String {
        self.process.as_ref().zip(self.pid).map_or_else(others, |(name, pid)| format!("{name}[{pid}]"))
    }
}

fn others() -> String {
    "(other)".to_owned()
}

fn path_text(path: Option<&String>, inode: Option<u64>) -> String {
    path.cloned().or(inode.map(|inode| format!("(inode {inode})"))).unwrap_or_else(others)
}

impl LoadView {
    pub(super) fn of(overview: LoadOverview) -> Self {
        let LoadOverview { total, busy_clients, clients, users, processes, paths, contended, .. } = overview;
        let [clients, users, processes, paths] =
            [clients, users, processes, paths].map(|rows| rows.into_iter().map(Row::of).collect());
        let contended = contended.into_iter().map(|ContendedInode { inode, path, recalls, clients, is_uncached }| {
            let path = path.as_deref().map(directory_text);
            Contended { inode: inode.0, path, recalls_per_s: recalls, clients, uncached: is_uncached }
        });
        let (time_s, total) = (Timestamp::from_system(SystemTime::now()).seconds, Figures::of(total));
        Self { time_s, total, busy_clients, clients, users, processes, paths, contended: contended.collect() }
    }

    pub(super) fn text(&self) -> String {
        self.lines(usize::MAX, usize::MAX).join("\n")
    }

    /// Returns as many rows of each table as fit into a terminal, above the line of its cursor.
    pub(super) fn fitted(&self, (height, width): (u16, u16)) -> String {
        let (height, width) = (usize::from(height), usize::from(width));
        let fitting = (2..height).rev().map(|rows| self.lines(rows, width)).find(|lines| lines.len() < height);
        let lines = fitting.unwrap_or_else(|| self.lines(1, width));
        let shown = lines.iter().take(height.saturating_sub(1).max(1));
        Vec::from_iter(shown.map(|line| truncate_str(line, width, ""))).join("\n")
    }

    fn lines(&self, limit: usize, width: usize) -> Vec<String> {
        let ([operations, read, written, ..], busy) = (self.total.cells(), counted(self.busy_clients, "busy client"));
        let mut lines = vec![format!("{busy}: {operations} operations, {read} read and {written} written a second")];
        let mut add = |rows: &[Row], titles: &[&str], texts: fn(&Row) -> Vec<String>| {
            let rows = rows.iter().take(limit).map(|row| [&row.figures.cells()[..], &texts(row)].concat());
            lines.extend(section((&FIGURES, titles), rows.collect(), width));
        };
        add(&self.clients, &["SESSION", "CLIENT"], |row| vec![row.session.to_string(), row.client.clone()]);
        add(&self.users, &["USER"], |row| vec![row.user.map_or_else(others, |user| user.to_string())]);
        add(&self.processes, &["SESSION", "PROCESS"], |row| vec![row.session.to_string(), row.process()]);
        add(&self.paths, &["MOSTLY BY", "PATH"], |row| vec![row.process(), path_text(row.path.as_ref(), row.inode)]);
        let contended = self.contended.iter().take(limit).map(|one| {
            let caching = if one.uncached { "off" } else { "on" }.to_owned();
            vec![
                one.recalls_per_s.to_string(),
                one.clients.to_string(),
                caching,
                path_text(one.path.as_ref(), Some(one.inode)),
            ]
        });
        lines.extend(section((&["RECALLS/S", "CLIENTS", "CACHING"], &["CONTENDED PATH"]), contended.collect(), width));
        lines
    }
}

/// Aligns columns of figures and then columns of text. The last column is shortened so that the lines fit into `width`.
fn section((figures, texts): (&[&str], &[&str]), mut rows: Vec<Vec<String>>, width: usize) -> Vec<String> {
    if rows.is_empty() {
        return Vec::new();
    }
    let (right, titles) = (Vec::from_iter(0..figures.len()), [figures, texts].concat());
    let last = titles.len() - 1;
    rows.insert(0, titles.iter().map(ToString::to_string).collect());
    let indent = table(&rows, &right)[0].len() - titles[last].len();
    for row in &mut rows {
        row[last] = shorten(Printable(&row[last]).to_string(), width.saturating_sub(indent).max(NARROWEST));
    }
    [vec![String::new()], table(&rows, &right)].concat()
}

/// Omits the middle of a text that is wider than `width`. The beginning names a host, and the end a file.
fn shorten(text: String, width: usize) -> String {
    if measure_text_width(&text) <= width {
        return text;
    }
    let starts = || text.char_indices().map(|(start, _)| start);
    let head = starts().take_while(|end| measure_text_width(&text[..*end]) <= width / 3).last().unwrap_or(0);
    let tail = starts().rev().take_while(|start| measure_text_width(&text[*start..]) < width - width / 3).last();
    format!("{}…{}", &text[..head], &text[tail.unwrap_or(text.len())..])
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::SessionId;
    use cairn_proto::protocol::load::{LoadSource, Process};

    use super::*;

    #[test]
    fn a_text_is_shortened_only_if_it_is_too_wide() {
        assert_eq!([10, 9].map(|width| shorten("/abc/d.txt".into(), width)), ["/abc/d.txt", "/ab…d.txt"]);
        assert_eq!(shorten("日本語の長い名前".into(), 9), "日…名前");
    }

    #[test]
    fn the_screen_fits_and_names_cannot_control_it() {
        let name = "a\n\x1b[2J";
        let source = LoadSource { process: Some(Process { pid: 7, name: name.into() }), ..LoadSource::default() };
        let (client, path) = (name.repeat(30), Some(name.repeat(30).into()));
        let rows = vec![LoadRow { session: SessionId(1), client, source, path, load: Load::default() }; 10];
        let view = LoadView::of(LoadOverview { clients: rows.clone(), paths: rows, ..LoadOverview::default() });
        assert_eq!([26, 25, 2].map(|height| view.fitted((height, 80)).lines().count()), [25, 23, 1]);
        for width in [80_u16, 50, 10] {
            assert_eq!(view.fitted((24, width)).lines().map(measure_text_width).max(), Some(usize::from(width)));
        }
        assert!(!view.text().contains('\x1b') && view.text().lines().count() == 25);
    }
}
