//! The record for a token with which machines join the cluster.

use cairn_proto::protocol::joining::TokenTerms;

use super::Record;
use super::access::{read_grant, write_grant};
use super::wire::{Reader, Writer};
use crate::namespace::keys::ROLES;

/// The terms under which machines may join with a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) terms: TokenTerms,
    /// Whether the clients that join become gateways.
    pub(crate) is_for_gateways: bool,
}

impl Record for Token {
    const NAME: &'static str = "token";

    /// Version 2 marks a token for gateways. It has the fields of version 1, followed by the byte 1.
    fn version(&self) -> u8 {
        if self.is_for_gateways { 2 } else { Self::VERSION }
    }

    /// Writes `{roles u8}{uses u32}{until}{grant}`. The first byte has one bit for each role.
    fn write(&self, out: &mut Writer) {
        let TokenTerms { roles, uses, until, grant } = &self.terms;
        out.u8((0..).zip(ROLES).filter(|(_, role)| roles.contains(role)).map(|(place, _)| 1 << place).sum());
        out.u32(*uses);
        out.time(*until);
        write_grant(grant, out);
        if self.is_for_gateways {
            out.u8(1);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let programs = if matches!(version, 1 | 2) { input.u8()? } else { return None };
        let roles = (0..).zip(ROLES).filter(|(place, _)| programs & 1 << place != 0).map(|(_, role)| role).collect();
        let terms = TokenTerms { roles, uses: input.u32()?, until: input.time()?, grant: read_grant(input)? };
        let is_for_gateways = version == 2;
        (!is_for_gateways || input.u8()? == 1).then_some(Self { terms, is_for_gateways })
    }
}
