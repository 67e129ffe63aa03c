//! The encoding of session events. `cairn/1` has only recalls, so every event is sent as a recall, and the high bits of
//! its ticket say what it means. An older client takes a release check for a shared recall, which is harmless.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::lease_grant::{LeaseRecall, RecallOptions, RecallScope, SessionEvent};
use crate::ids::{InodeId, RequestId};

// The bits below `RELEASE_CHECK` and `WAKE` are random in the tickets of those events.
const RELEASE_CHECK: u64 = 1 << 63;
const AFTER_TURN: u64 = 1 << 62;
const WAKE: u64 = 1 << 61;
const SAME_DATA: u64 = 1 << 60;
const SOLE_WAITER: u64 = 1 << 59;
const MEASURE_LOAD: u64 = 1 << 58;

/// Returns the ticket of the [`SessionEvent::Wake`] for a request.
pub fn wake_ticket(request: RequestId) -> u64 {
    WAKE | (request.0 % WAKE)
}

/// Returns a ticket for a [`SessionEvent::ReleaseCheck`].
pub fn release_check_ticket(id: RequestId) -> u64 {
    RELEASE_CHECK | id.0
}

/// Returns whether a ticket belongs to a release check.
pub fn is_release_check(ticket: u64) -> bool {
    ticket & RELEASE_CHECK != 0
}

impl RecallOptions {
    /// Returns the options of the recall that has this ticket.
    pub fn of(ticket: u64) -> Self {
        let has = |bit: u64| ticket & bit != 0;
        Self { after_turn: has(AFTER_TURN), sole_waiter: has(SOLE_WAITER), same_data: has(SAME_DATA) }
    }

    /// Returns the ticket of the recall that has this number and these options.
    pub fn ticket(self, number: u64) -> u64 {
        let bit = |is_set: bool, bit: u64| if is_set { bit } else { 0 };
        number | bit(self.after_turn, AFTER_TURN) | bit(self.sole_waiter, SOLE_WAITER) | bit(self.same_data, SAME_DATA)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "SessionEvent")]
enum Encoded {
    Recall { inode: InodeId, ticket: u64, exclusive: bool, last_name: bool },
    // The following variant was added in cairn/6.
    NarrowRecall { inode: InodeId, ticket: u64, exclusive: bool, last_name: bool, scope: RecallScope },
}

impl Serialize for SessionEvent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (inode, ticket, exclusive, last_name) = match *self {
            Self::Recall(LeaseRecall { inode, ticket, exclusive, last_name, scope: RecallScope::Everything }) => {
                (inode, ticket, exclusive, last_name)
            }
            Self::Recall(LeaseRecall { inode, ticket, exclusive, last_name, ref scope }) => {
                let scope = scope.clone();
                return Encoded::NarrowRecall { inode, ticket, exclusive, last_name, scope }.serialize(serializer);
            }
            Self::ReleaseCheck(inode, ticket) => (inode, ticket, false, false),
            Self::Wake(ticket) => (InodeId::ROOT, ticket, false, false),
            Self::MeasureLoad => (InodeId::ROOT, MEASURE_LOAD, false, false),
        };
        Encoded::Recall { inode, ticket, exclusive, last_name }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SessionEvent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (inode, ticket, exclusive, last_name, scope) = match Encoded::deserialize(deserializer)? {
            Encoded::Recall { inode, ticket, exclusive, last_name } => {
                (inode, ticket, exclusive, last_name, RecallScope::Everything)
            }
            Encoded::NarrowRecall { inode, ticket, exclusive, last_name, scope } => {
                (inode, ticket, exclusive, last_name, scope)
            }
        };
        Ok(match ticket {
            RELEASE_CHECK.. => Self::ReleaseCheck(inode, ticket),
            WAKE..AFTER_TURN => Self::Wake(ticket),
            MEASURE_LOAD => Self::MeasureLoad,
            _ => Self::Recall(LeaseRecall { inode, ticket, exclusive, last_name, scope }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::name::Name;

    #[test]
    fn a_narrow_recall_keeps_its_scope() {
        for scope in [RecallScope::Entries(vec![Name::new("log").unwrap()]), RecallScope::DataFrom(4096)] {
            let recall = LeaseRecall { inode: InodeId(7), ticket: 5, exclusive: false, last_name: false, scope };
            let event = SessionEvent::Recall(recall);
            assert_eq!(codec::decode::<SessionEvent>(&codec::encode(&event).unwrap()).unwrap(), event);
        }
    }

    #[test]
    fn every_event_keeps_its_released_bytes() {
        let check = |event: SessionEvent, inode: u8, ticket: u64, flags: [bool; 2]| {
            let bytes = [&[0, inode, 253][..], &ticket.to_le_bytes()[..], &flags.map(u8::from)[..]].concat();
            assert_eq!(codec::encode(&event).unwrap(), bytes, "{event:?}");
            assert_eq!(codec::decode::<SessionEvent>(&bytes).unwrap(), event);
        };
        let (inode, number) = (InodeId(7), 0x3_0000_0005);
        check(SessionEvent::MeasureLoad, 1, 1 << 58, [false; 2]);
        for (id, wake, release) in [(0, 1 << 61, 1 << 63), (u64::MAX, u64::MAX >> 2, u64::MAX)] {
            check(SessionEvent::Wake(wake_ticket(RequestId(id))), 1, wake, [false; 2]);
            check(SessionEvent::ReleaseCheck(inode, release_check_ticket(RequestId(id))), 7, release, [false; 2]);
        }
        for (high, [after_turn, sole_waiter, same_data]) in [
            (0_u64, [false; 3]),
            (0x40, [true, false, false]),
            (0x48, [true, true, false]),
            (0x10, [false, false, true]),
        ] {
            let options = RecallOptions { after_turn, sole_waiter, same_data };
            let (ticket, exclusive, last_name) = (options.ticket(number), after_turn, same_data);
            assert_eq!((RecallOptions::of(ticket), is_release_check(ticket)), (options, false));
            let recall = LeaseRecall { inode, ticket, exclusive, last_name, scope: RecallScope::Everything };
            check(SessionEvent::Recall(recall), 7, (high << 56) | number, [exclusive, last_name]);
        }
    }
}
