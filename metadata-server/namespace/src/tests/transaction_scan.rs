//! The merge of a transaction's changes with its base, against the obvious way: apply the changes,
//! then filter.

use bytes::Bytes;
use proptest::prelude::*;

use crate::storage::{ReadView, Transaction};
use crate::test_kit::machine::Base;
use crate::test_kit::scans::{Model, change_both, expected, scanned};

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(0..4u8, 0..3)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_transaction_shows_its_base_with_its_changes(
        base in prop::collection::btree_map(key(), any::<u8>(), 0..16),
        below in prop::collection::vec((key(), any::<Option<u8>>()), 0..10),
        above in prop::collection::vec((key(), any::<Option<u8>>(), any::<bool>()), 0..10),
        (from, to) in (key(), key()),
        limit in 1..20usize,
    ) {
        let mut plain: Model = base.into_iter().map(|(k, v)| (k, vec![v])).collect();
        let base = Base(plain.iter().map(|(k, v)| (Bytes::from(k.clone()), Bytes::from(v.clone()))).collect());
        let mut lower = Transaction::new(&base);
        for (key, change) in &below {
            change_both(&mut lower, &mut plain, key, change.map(|value| vec![value]));
        }
        let below_only = plain.clone();
        // One over another.
        let mut tx = Transaction::new(&lower);
        let all = tx.savepoint();
        for (key, change, is_kept) in &above {
            // As the operations of a batch.
            let (savepoint, before) = (tx.savepoint(), plain.clone());
            change_both(&mut tx, &mut plain, key, change.map(|value| vec![value]));
            change_both(&mut tx, &mut plain, &from, change.map(|value| vec![value]));
            if *is_kept {
                tx.keep(savepoint);
            } else {
                tx.roll_back(savepoint);
                plain = before;
            }
        }
        if above.len() == 9 {
            tx.roll_back(all);
            plain = below_only;
        } else {
            tx.keep(all);
        }
        for reverse in [false, true] {
            prop_assert_eq!(scanned(&tx, &from, &to, reverse, limit), expected(&plain, &from, &to, reverse, limit));
        }
        for key in plain.keys().chain([&from]) {
            let value = tx.get(key).unwrap().map(|value| value.to_vec());
            prop_assert_eq!(value.as_ref(), plain.get(key));
        }
    }
}
