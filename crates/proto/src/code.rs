//! The status codes of gRPC.

macro_rules! codes {
    ($($code:ident = $number:literal,)*) => {
        /// The codes of gRPC, with their numbers on the wire.
        ///
        /// A code is a whole word, so that a status has no padding. The compiler moves the padding of a `Result` with overlapping
        /// stores, and each such move stalls the processor.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u64)]
        pub enum Code { $($code = $number,)* }

        impl Code {
            /// The number of codes.
            pub const COUNT: usize = [$($number),*].len();
            /// All codes, in the order of their numbers.
            pub const ALL: [Self; Self::COUNT] = [$(Self::$code),*];

            /// The name in Go's texts and in metrics.
            pub fn name(self) -> &'static str {
                if self == Self::Ok { "OK" } else { [$(stringify!($code)),*][self as usize] }
            }

            /// The number as it stands in a header.
            pub fn digits(self) -> &'static str {
                match self { $(Self::$code => stringify!($number),)* }
            }
        }
    };
}

codes! {
    Ok = 0,
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

/// An error that clients are told with its text and a code.
pub trait Coded: std::fmt::Display {
    /// The code that etcd sends with this text.
    fn code(&self) -> Code;
}
