//! The record for a token with which machines join the cluster.

use cairn_proto::protocol::joining::TokenTerms;

use super::Record;
use super::access::{read_grant, write_grant};
use super::wire::{Reader, Writer};
use crate::command::Appointment;
use crate::keys::ROLES;

/// The terms under which machines may join with a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) terms: TokenTerms,
    /// What the clients that join become.
    pub(crate) appointment: Appointment,
}

impl Record for Token {
    const NAME: &'static str = "token";

    /// Version 2 has the fields of version 1, followed by the byte 1 for gateways or 2 for managers.
    fn version(&self) -> u8 {
        if self.appointment == Appointment::None { Self::VERSION } else { 2 }
    }

    /// Writes `{roles u8}{uses u32}{until}{grant}`. The first byte has one bit for each role.
    fn write(&self, out: &mut Writer) {
        let TokenTerms { roles, uses, until, grant } = &self.terms;
        out.u8((0..).zip(ROLES).filter(|(_, role)| roles.contains(role)).map(|(place, _)| 1 << place).sum());
        out.u32(*uses);
        out.time(*until);
        write_grant(grant, out);
        match self.appointment {
            Appointment::None => {}
            Appointment::Gateway => out.u8(1),
            Appointment::Manager => out.u8(2),
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let programs = if matches!(version, 1 | 2) { input.u8()? } else { return None };
        let roles = (0..).zip(ROLES).filter(|(place, _)| programs & 1 << place != 0).map(|(_, role)| role).collect();
        let terms = TokenTerms { roles, uses: input.u32()?, until: input.time()?, grant: read_grant(input)? };
        let appointment = match if version == 2 { Some(input.u8()?) } else { None } {
            None => Appointment::None,
            Some(1) => Appointment::Gateway,
            Some(2) => Appointment::Manager,
            Some(_) => return None,
        };
        Some(Self { terms, appointment })
    }
}
