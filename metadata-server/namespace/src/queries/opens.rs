//! Lists the files that the cluster has registered as open for a session.

use std::ops::ControlFlow;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::metadata::QueryResult;
use cairn_proto::tunables::tunables;

use crate::fault::Fault;
use crate::keys::{self, KeyFields};
use crate::read::{self, Direction};
use crate::records::Open;
use crate::storage::ReadView;

/// Returns the files that a session has registered as open for reading, in inode order starting after `after`. The
/// cluster keeps the data of these files even if they are unlinked.
pub(super) fn readers(
    view: &dyn ReadView,
    session: SessionId,
    after: InodeId,
    limit: u32,
) -> Result<QueryResult, Fault> {
    let mut inodes = Vec::new();
    let (_, end) = keys::session_opens(session);
    let begin = keys::session_open(session, InodeId(after.0.saturating_add(1)));
    read::scan(view, (begin, end), Direction::Forward, &mut |key, _| {
        if inodes.len() >= limit.min(tunables().server_page_entries) as usize {
            return Ok(ControlFlow::Break(()));
        }
        let mut fields = KeyFields::of(key);
        fields.u64()?;
        let inode = InodeId(fields.u64()?);
        fields.end()?;
        let open = read::plain::<Open>(view, &keys::open(inode, session))?;
        inodes.extend(open.filter(|open| open.readers > 0).map(|_| inode));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(QueryResult::Inodes(inodes))
}
