//! The capacity of a volume, which is the byte quota of its directory.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::management::ManageRequest;
use cairn_proto::protocol::quotas::Quota;
use cairn_proto::typed;
use tonic::Status;

use crate::cluster::{Files, status_of};
use crate::messages::CapacityRange;

/// The bounds in a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    required: Option<u64>,
    limit: Option<u64>,
}

impl Capacity {
    pub(super) fn of(range: Option<&CapacityRange>) -> Result<Self, Status> {
        let bound = |bytes: i64| match u64::try_from(bytes) {
            Ok(bytes) => Ok((bytes > 0).then_some(bytes)),
            Err(_) => Err(Status::invalid_argument("a capacity cannot be negative")),
        };
        let (required, limit) = range.map_or((0, 0), |range| (range.required_bytes, range.limit_bytes));
        let capacity = Self { required: bound(required)?, limit: bound(limit)? };
        if !capacity.allows(capacity.bytes()) {
            return Err(Status::out_of_range("the required capacity exceeds the limit; raise the limit"));
        }
        Ok(capacity)
    }

    /// Returns the quota for these bounds, or `None` if there are no bounds.
    pub(super) fn bytes(self) -> Option<u64> {
        self.required.or(self.limit)
    }

    /// Returns whether a quota lies within the bounds.
    pub(super) fn allows(self, quota: Option<u64>) -> bool {
        (self.required.unwrap_or(0)..=self.limit.unwrap_or(u64::MAX)).contains(&quota.unwrap_or(u64::MAX))
    }
}

pub(super) async fn set_quota(files: &Files, directory: InodeId, quota: Quota) -> Result<(), Status> {
    files.manage(typed!(ManageRequest::SetQuota { directory, quota })).await.map_err(status_of)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn both_bounds_are_inclusive() {
        let of = |required_bytes, limit_bytes| Capacity::of(Some(&CapacityRange { required_bytes, limit_bytes }));
        let bytes = |required, limit| of(required, limit).map(Capacity::bytes).map_err(|status| status.code());
        assert_eq!([bytes(0, 0), bytes(5, 0), bytes(0, 9), bytes(5, 5)], [None, Some(5), Some(9), Some(5)].map(Ok));
        let refused = [Code::OutOfRange, Code::InvalidArgument, Code::InvalidArgument];
        assert_eq!([bytes(6, 5), bytes(-1, 0), bytes(0, -1)], refused.map(Err));
        let allowed = [Some(4), Some(5), Some(9), Some(10), None].map(|quota| of(5, 9).unwrap().allows(quota));
        assert_eq!(allowed, [false, true, true, false, false]);
        assert!(of(5, 0).unwrap().allows(None));
    }
}
