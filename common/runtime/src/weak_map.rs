//! A map whose values exist only while somebody uses them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Lets the concurrent users of a key share one value.
#[derive(Debug)]
pub struct WeakMap<K, V>(Mutex<BTreeMap<K, Weak<V>>>);

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V> WeakMap<K, V> {
    /// Returns the value of a key. If it has none, creates one and removes the keys that are no longer used.
    pub fn get_or_create(&self, key: K, create: impl FnOnce() -> V) -> Arc<V> {
        let mut values = self.0.lock();
        if let Some(value) = values.get(&key).and_then(Weak::upgrade) {
            return value;
        }
        values.retain(|_, value| value.strong_count() > 0);
        let value = Arc::new(create());
        values.insert(key, Arc::downgrade(&value));
        value
    }

    /// Returns the number of keys, including unused ones that have not been removed yet.
    pub fn key_count(&self) -> usize {
        self.0.lock().len()
    }
}
