//! Daily quotas for the main audit log. Without quotas, one user or client could write so many lines that log rotation
//! would remove the records of other users. Usage is counted in memory and is reset when the server restarts.

use std::collections::BTreeMap;

use jiff::civil::Date;

/// The number of bytes that one user may add to the audit log per day. The same user ID is counted separately for each
/// certificate.
pub(super) const USER_BYTES: usize = 16 << 20;
/// The number of bytes that all users of a certificate together may add to the audit log per day. This limit is needed
/// because the holder of the certificate's key can claim to be any user.
const CERTIFICATE_BYTES: usize = 64 << 20;

#[derive(Debug, Default)]
struct Used {
    total: usize,
    users: BTreeMap<Option<u32>, usize>,
    has_overflowed: bool,
}

/// What each certificate has written today.
#[derive(Debug, Default)]
pub(super) struct Quotas {
    day: Option<Date>,
    certificates: BTreeMap<String, Used>,
}

impl Quotas {
    /// Charges a line to the quotas of its certificate and user. Returns false, and charges nothing, if the line would
    /// exceed a quota.
    pub(super) fn charge(&mut self, today: Date, certificate: &str, user: Option<u32>, bytes: usize) -> bool {
        if self.day.replace(today) != Some(today) {
            self.certificates.clear();
        }
        let used = self.certificates.entry(certificate.to_owned()).or_default();
        let by_user = used.users.get(&user).copied().unwrap_or(0) + bytes;
        if by_user > USER_BYTES || used.total + bytes > CERTIFICATE_BYTES {
            if !std::mem::replace(&mut used.has_overflowed, true) {
                tracing::warn!(certificate, user, "audit lines beyond the daily quota go to the .overflow file");
            }
            return false;
        }
        used.total += bytes;
        used.users.insert(user, by_user);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_certificates_have_their_own_quota_each_day() {
        let (mut quotas, today) = (Quotas::default(), Date::MIN);
        for user in 0..(CERTIFICATE_BYTES / USER_BYTES) as u32 {
            assert!(quotas.charge(today, "a", Some(user), USER_BYTES));
            assert!(!quotas.charge(today, "a", Some(user), 1));
        }
        assert!(!quotas.charge(today, "a", None, 1));
        assert!(quotas.charge(today, "b", Some(0), 1));
        assert!(quotas.charge(today.tomorrow().unwrap(), "a", Some(0), USER_BYTES));
    }
}
