//! Strings that every heap contains.

macro_rules! known {
    ($($variant:ident = $name:literal,)*) => {
        /// Keys that the interpreter itself looks up in tables: metatable fields and reply fields.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Known {
            $($variant,)*
        }

        impl Known {
            /// Indexed by variant.
            pub(super) const NAMES: [&str; [$($name),*].len()] = [$($name),*];
        }
    };
}

known! {
    Index = "__index",
    NewIndex = "__newindex",
    Call = "__call",
    Add = "__add",
    Subtract = "__sub",
    Multiply = "__mul",
    Divide = "__div",
    Modulo = "__mod",
    Power = "__pow",
    Negate = "__unm",
    Concat = "__concat",
    Equal = "__eq",
    Less = "__lt",
    LessOrEqual = "__le",
    ToString = "__tostring",
    Metatable = "__metatable",
    Err = "err",
    Ok = "ok",
    Double = "double",
    Map = "map",
    Set = "set",
    BigNumber = "big_number",
    Verbatim = "verbatim_string",
    String = "string",
    Format = "format",
    JsonArray = "__is_cjson_array",
}
