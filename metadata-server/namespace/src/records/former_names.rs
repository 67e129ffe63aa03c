//! The record of the names that a locked file has lost.

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;

use super::Record;
use super::wire::{Reader, Writer};

/// The names that other sessions have removed from a file on which a session has locks, or may have had them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FormerNames {
    /// Whether another session may have locked a file that had one of the names afterwards.
    pub(crate) was_used: bool,
    /// The names, oldest first, each after its directory.
    pub(crate) names: Vec<(InodeId, Name)>,
}

/// `{was used u8}{count u8}({directory u64}{length u8}{name})…`.
impl Record for FormerNames {
    const NAME: &'static str = "list of former names";

    fn write(&self, out: &mut Writer) {
        out.u8(self.was_used.into());
        out.u8(self.names.len() as u8);
        for (directory, name) in &self.names {
            out.u64(directory.0);
            out.u8(name.as_bytes().len() as u8);
            out.raw(name.as_bytes());
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let name = |input: &mut Reader<'_>| {
            let directory = InodeId(input.u64()?);
            let bytes: Vec<u8> = (0..input.u8()?).map(|_| input.u8()).collect::<Option<_>>()?;
            Some((directory, Name::new(bytes).ok()?))
        };
        let was_used = input.u8().filter(|byte| *byte <= 1)? == 1;
        let names = (0..input.u8()?).map(|_| name(input)).collect::<Option<_>>()?;
        (version == 1).then_some(Self { was_used, names })
    }
}
