//! Keeps lost data, in memory and in the journal, until the recovery directory has a durable copy of it.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use parking_lot::Mutex;

use super::Loss;
use crate::handover::{JournalLink, Kept};

/// The pieces of lost data, each after its offset, by file and by user.
pub(crate) type Refused = BTreeMap<(InodeId, Option<u32>), Vec<(u64, Bytes)>>;

/// The data that is not saved yet, with its records in the journal, by report.
#[derive(Debug)]
pub(crate) struct Unsaved {
    reports: Mutex<BTreeMap<RequestId, (Refused, Vec<Kept>)>>,
    journal: JournalLink,
}

/// Returns lost data in the form in which it is reported.
pub(crate) fn refused_losses(refused: Refused) -> Vec<Loss> {
    refused.into_iter().map(|((inode, owner), data)| Loss::File { inode, owner, data }).collect()
}

impl Unsaved {
    pub(crate) fn new(journal: JournalLink) -> Self {
        Self { reports: Mutex::default(), journal }
    }

    /// Keeps the data among these losses until [`Self::saved`] is called with the result.
    pub(crate) fn keep(&self, losses: &[Loss]) -> RequestId {
        let (report, mut data) = (RequestId::random(), Refused::new());
        for loss in losses {
            if let Loss::File { inode, owner, data: pieces } = loss {
                data.entry((*inode, *owner)).or_default().extend(pieces.iter().cloned());
            }
        }
        let mut reports = self.reports.lock();
        let records = self.add_records(&data);
        reports.insert(report, (data, records));
        report
    }

    fn add_records(&self, data: &Refused) -> Vec<Kept> {
        let pieces = data.iter().flat_map(|(file, pieces)| pieces.iter().map(move |piece| (*file, piece)));
        pieces.filter_map(|((inode, _), (at, bytes))| self.journal.keep_refused(inode, *at, bytes)).collect()
    }

    /// Adds the records to a journal that starts over.
    pub(crate) fn keep_all(&self) {
        self.reports.lock().values_mut().for_each(|(data, records)| *records = self.add_records(data));
    }

    pub(crate) fn saved(&self, report: RequestId) {
        let records = self.reports.lock().remove(&report).map(|(_, records)| records);
        records.into_iter().flatten().for_each(|kept| self.journal.forget(kept));
    }

    /// Returns the size of the data that the other reports keep.
    pub(crate) fn bytes_besides(&self, report: RequestId) -> u64 {
        let reports = self.reports.lock();
        let others = reports.iter().filter(|(other, _)| **other != report).flat_map(|(_, (data, _))| data.values());
        others.flatten().map(|(_, bytes)| bytes.len() as u64).sum()
    }

    pub(crate) fn all(&self) -> Refused {
        let mut all = Refused::new();
        for (file, pieces) in self.reports.lock().values().flat_map(|(data, _)| data) {
            all.entry(*file).or_default().extend(pieces.iter().cloned());
        }
        all
    }
}
