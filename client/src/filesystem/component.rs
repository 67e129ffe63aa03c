//! Defines the structure of a component together with its constructor.

/// Defines a struct and its `new`, which returns an `Arc`. `new` takes a reference to each field of the first block, in
/// order, and clones it. The fields of the `with` block are the component's own state, with their initial values.
macro_rules! component {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {
            $($used:ident: $used_kind:ty,)*
        } $(with {
            $($(#[$own_attribute:meta])* $own:ident: $own_kind:ty = $initial:expr,)*
        })?
    ) => {
        $(#[$attribute])*
        $visibility struct $name {
            $($used: $used_kind,)*
            $($($(#[$own_attribute])* $own: $own_kind,)*)?
        }

        impl $name {
            #[allow(clippy::too_many_arguments, reason = "each has its own type, so none can be confused")]
            pub(super) fn new($($used: &$used_kind),*) -> std::sync::Arc<Self> {
                std::sync::Arc::new(Self { $($used: $used.clone(),)* $($($own: $initial,)*)? })
            }
        }
    };
}
