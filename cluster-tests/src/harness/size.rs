//! The amount of work that a test does in the default tier, in the release tier (`CAIRN_FULL=1`) and in a long run
//! (`CAIRN_LONG=1`).

/// The amounts of work of one test.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    default: usize,
    full: usize,
    long: usize,
}

impl From<usize> for Size {
    /// The same amount in every run.
    fn from(size: usize) -> Self {
        Self::from((size, size, size))
    }
}

impl From<(usize, usize)> for Size {
    /// One amount for both tiers, and one for a long run.
    fn from((default, long): (usize, usize)) -> Self {
        Self::from((default, default, long))
    }
}

impl From<(usize, usize, usize)> for Size {
    /// The amounts for the default tier, the release tier and a long run.
    fn from((default, full, long): (usize, usize, usize)) -> Self {
        Self { default, full, long }
    }
}

/// Returns the number in the test's own environment variable, or else the amount for this kind of run.
///
/// # Panics
/// If the variable is not a number.
pub fn size(variable: &str, size: impl Into<Size>) -> usize {
    let Size { default, full, long } = size.into();
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")),
        Err(_) if std::env::var_os("CAIRN_LONG").is_some() => long,
        Err(_) if std::env::var_os("CAIRN_FULL").is_some() => full,
        Err(_) => default,
    }
}
