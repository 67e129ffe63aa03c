//! A log to which all clients append has the records of each writer whole, in their order and once. Only the newest
//! records of a client that is lost may be missing. No report excuses any other loss, because no writer holds a lock,
//! and nobody truncates or removes the log.

use cairn_cluster_tests::checker::Life;
use parking_lot::Mutex;

/// The limit for the log, so that one read returns all of it.
const MAX_BYTES: usize = 60_000;

/// The number of a program. After an error, whose outcome is unknown, the program continues as another writer.
pub(crate) type Writer = u32;

/// The records of a run.
#[derive(Default)]
pub(crate) struct AppendedRecords(Mutex<State>);

#[derive(Default)]
struct State {
    /// For each writer, its life and the moments of the history at which its appends succeeded.
    writers: Vec<(Life, Vec<u64>)>,
    bytes: usize,
}

/// Returns a record, which begins with its writer.
fn record(writer: Writer, number: usize) -> Vec<u8> {
    let mix = writer as usize * 31 + number * 67;
    let filling = (0..mix % 193).map(|index| (mix + index) as u8);
    writer.to_le_bytes().into_iter().chain((number as u32).to_le_bytes()).chain(filling).collect()
}

impl AppendedRecords {
    pub(crate) fn new_writer(&self, life: Life) -> Writer {
        let mut state = self.0.lock();
        state.writers.push((life, Vec::new()));
        state.writers.len() as Writer - 1
    }

    /// Returns a writer's next record, unless the log is full.
    pub(crate) fn next_record(&self, writer: Writer) -> Option<Vec<u8>> {
        let mut state = self.0.lock();
        let next = record(writer, state.writers[writer as usize].1.len());
        state.bytes += next.len();
        (state.bytes <= MAX_BYTES).then_some(next)
    }

    pub(crate) fn acknowledged(&self, writer: Writer, moment: u64) {
        self.0.lock().writers[writer as usize].1.push(moment);
    }

    /// Checks the contents of the log. `synced` is the reader's life, with the start of an earlier fsync that
    /// succeeded.
    pub(crate) fn read(&self, log: &[u8], synced: Option<(Life, u64)>) -> Option<String> {
        let state = self.0.lock();
        let (mut counts, mut rest) = (vec![0; state.writers.len()], log);
        while !rest.is_empty() {
            let writer = rest.first_chunk().map_or(Writer::MAX, |bytes| Writer::from_le_bytes(*bytes));
            let expected = counts.get(writer as usize).map(|number| record(writer, *number));
            let Some(after) = expected.and_then(|expected| rest.strip_prefix(&expected[..])) else {
                let (offset, start) = (log.len() - rest.len(), &rest[..rest.len().min(8)]);
                return Some(format!("appended records: {start:?} at offset {offset} begins no writer's next record"));
            };
            counts[writer as usize] += 1;
            rest = after;
        }
        let (life, begun) = synced?;
        state.writers.iter().zip(counts).enumerate().find_map(|(writer, ((owner, acknowledged), count))| {
            let due = acknowledged.partition_point(|moment| *moment < begun);
            (*owner == life && count < due)
                .then(|| format!("appended records: the log has {count} of the {due} records of writer {writer}"))
        })
    }
}
